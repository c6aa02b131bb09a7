"""The service of a query that needs neither state nor reference tables."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial

import numpy as np
import pyarrow as pa

from conveyor_sdk.errors import Reject
from conveyor_sdk.handlers.calls.called_service import Limits
from conveyor_sdk.handlers.definition import Options
from conveyor_sdk.handlers.tabular.batches import Batch
from conveyor_sdk.handlers.tabular.options import TableOptions
from conveyor_sdk.handlers.tabular.transforms import OfRecords, TableTransform
from conveyor_sdk.tables.frames import Compressible, Keyed
from conveyor_sdk.tables.operators.base import Step
from conveyor_sdk.tables.operators.keys import Integers
from conveyor_sdk.tables.row_metadata import Columns, with_lost_time
from conveyor_sql.errors import DataError, LimitError, QueryError
from conveyor_sql.running.bad_casts import rejection
from conveyor_sql.running.binding import check_columns, stopping
from conveyor_sql.running.flow import Flow
from conveyor_sql.running.graph import Graph
from conveyor_sql.running.inputs import InputSchemas, Streams, pruned, with_event_time
from conveyor_sql.running.reader import QueryReader
from conveyor_sql.running.tracing import traced

_TRACED_ROWS_MIN = 4
"""Fewer records are faster with a query each."""


class StatelessQuery(TableTransform):
    """Runs a query on each table, or on the records of a call.

    If the caller stores the outputs (`is_stored`), their order need not be reproducible.
    """

    def __init__(
        self,
        name: str,
        graph: Graph,
        streams: Streams,
        reader: QueryReader,
        *,
        is_stored: bool = False,
    ) -> None:
        self._graph, self._streams, self._is_stored = graph, streams, is_stored
        self._received: dict[str, pa.Schema] = {}
        self._inferred = dict.fromkeys(graph.inputs, pa.schema([]))
        self._time_columns: dict[str, str] = {}
        super().__init__(self._handle, Options(name), Limits(), TableOptions())
        self.reader = reader
        self.input = replace(self.input, batched=True)

    def load_columns(self, step: Step) -> None:
        """Continue with the columns that `save_columns` has stored."""
        for name in self._graph.inputs:
            self._inferred[name] = step.schema(f"{name} records")
            self._time_columns[name] = step.store.facts.get(f"time column of {name}", "")
        stored = {name: step.schema(f"{name} received") for name in self._graph.inputs}
        self._received = {name: schema for name, schema in stored.items() if schema}

    def save_columns(self, step: Step) -> None:
        """Store the columns that the inputs have had, because later records may omit them."""
        before = dict(step.store.facts)
        for name, schema in self._received.items():
            step.keep_schema(f"{name} received", schema)
            step.keep_schema(f"{name} records", self._inferred[name])
            step.store.facts[f"time column of {name}"] = self._time_columns[name]
        if step.store.facts != before:
            step.store.save()

    def _separately(self, batch: Batch) -> Iterator[Batch]:
        yield batch

    def _handle(self, batch: Batch) -> Iterator[Keyed]:
        try:
            with stopping():
                yield from self._outputs_of(batch)
        except (DataError, LimitError) as error:
            raise Reject(str(error)) from None

    def _outputs_of(self, batch: Batch) -> Iterator[Keyed]:
        node = self._streams.node(batch.upstream)
        batch, inferred = self._streams.typed(node, batch, self._inferred[node.name])
        # A redriven row of a table does not name its event-time column.
        time = self._streams.time_column(node, batch) or self._time_columns.get(node.name, "")
        self._time_columns[node.name], inherited = time, Columns(batch.columns.key, time)
        whole = with_event_time(batch.table, inherited.event_time)
        table = pruned(node, whole, self._received.get(node.name))
        received = self._received | {node.name: table.schema}
        may_blame = node.name in self._received and not batch.is_of_tables
        flow = self._flow(received)
        check_columns(flow, node, whole, self._flow() if may_blame else None)
        if batch.is_of_tables:
            try:
                results = self._results(flow, node.name, table)
            except DataError as error:
                raise rejection(error, table, partial(self._results, flow, node.name)) from None
            for result in results:
                columns = self._graph.output_columns(result.schema, inherited)
                lost_by = "" if columns.event_time else self._time_lost_by(batch)
                yield Compressible(with_lost_time(result, lost_by), *columns)
        else:
            for rows, result in self._by_record(flow, node.name, table):
                columns = self._graph.output_columns(result.schema, inherited)
                yield OfRecords(result, *columns, rows=rows)
        # Only now, so that rejected rows leave no columns or types behind.
        self._received, self._inferred[node.name] = received, inferred

    def _by_record(
        self, flow: Flow, source: str, table: pa.Table
    ) -> Iterator[tuple[Integers, pa.Table]]:
        """Yield results with their records, which must not depend on the other records."""
        if len(table) >= _TRACED_ROWS_MIN:
            with suppress(QueryError, DataError):
                rows, result = traced(flow, source, table, self._graph.result)
                if not len(rows):
                    return
                records, counts = np.unique(rows, return_counts=True)
                if counts.max() == 1 or self._is_stored:  # Several results are in no fixed order.
                    result = self._graph.sandbox.exported(flow.named(result))
                    yield from _grouped(records, counts, result.take(rows.argsort(kind="stable")))
                    return
            self._results(flow, source, table)  # Fails sooner than the loop, if a record is bad.
        for row in range(len(table)):
            for result in self._results(flow, source, table.slice(row, 1)):
                yield np.array([row]), result

    def _results(self, flow: Flow, source: str, table: pa.Table) -> list[pa.Table]:
        results = list[pa.Table]()
        flow.output = results.append
        flow.push(source, table)
        return list(map(self._graph.sandbox.exported, results))

    def _flow(self, received: dict[str, pa.Schema] | None = None) -> Flow:
        return Flow(self._graph, InputSchemas(self._streams, (received or self._received).get))


def _grouped(
    records: Integers, counts: Integers, results: pa.Table
) -> Iterator[tuple[Integers, pa.Table]]:
    """Divide results as `OfRecords` needs them: one for each record, or several for one."""
    several, first = np.flatnonzero(counts > 1), 0
    for part in filter(len, np.split(np.arange(len(counts)), np.union1d(several, several + 1))):
        count = int(counts[part].sum())
        yield records[part], results.slice(first, count)
        first += count
