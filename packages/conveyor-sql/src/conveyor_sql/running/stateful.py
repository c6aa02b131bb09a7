"""The service of a query with state or reference tables."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import numpy as np

from conveyor_sdk.destinations.database import Database
from conveyor_sdk.handlers.tabular.batches import Batch
from conveyor_sdk.state import State
from conveyor_sdk.tables.operators.base import Rows, Step
from conveyor_sdk.tables.operators.service import OperatorTransform
from conveyor_sdk.tables.row_metadata import Columns
from conveyor_sql.description import signature
from conveyor_sql.errors import QueryError
from conveyor_sql.references import References
from conveyor_sql.running.binding import stopping
from conveyor_sql.running.graph import Graph
from conveyor_sql.running.inputs import Streams, with_event_time
from conveyor_sql.running.names import quoted
from conveyor_sql.running.operator import QueryOperator


class StatefulQuery(OperatorTransform):
    """Stores its outputs, so a redelivery repeats them even if a reference table has changed."""

    def __init__(
        self,
        name: str,
        graph: Graph,
        streams: Streams,
        *,
        references: References,
        lateness: int,
        database: Database | None,
        close_when_idle: bool,
    ) -> None:
        self._graph, self._streams, self._references = graph, streams, references
        self._reference_types: object = None
        zone = graph.sandbox.time_zone
        text = signature(graph.plan, references=references.names, time_zone=zone)
        operator = QueryOperator(name, graph, streams, text)
        self._needs_time = operator.needs_time
        super().__init__(
            name,
            operator,
            time_column=None,
            lateness=lateness,
            database=database,
            schema=None,
            close_when_idle=close_when_idle and operator.needs_time,
        )

    def _handle(self, batch: Batch, state: State) -> Iterator[object]:
        with stopping():
            yield from super()._handle(batch, state)

    def _flush(self, state: State) -> Iterator[object]:
        with stopping():
            yield from super()._flush(state)

    def _step(self, state: State) -> Step:
        sandbox = self._graph.sandbox
        self._references.update(sandbox)
        types = [sandbox.describe(f"FROM {quoted(name)}") for name in self._references.names]
        if types != self._reference_types:
            self._reference_types = types
            self._graph.columns.cache_clear()
        return super()._step(state)

    def _parsed(self, step: Step, batch: Batch) -> Iterator[tuple[int, Batch]]:
        node = self._streams.node(batch.upstream)
        name = f"{node.name} records"
        batch, inferred = self._streams.typed(node, batch, step.schema(name))
        step.keep_schema(name, inferred)
        yield 0, batch

    def _rows(self, step: Step, batch: Batch) -> Rows:
        node = self._streams.node(batch.upstream)
        column = self._streams.time_column(node, batch)
        if self._needs_time and node.event_time:
            names = batch.table.column_names
            if column not in names and not step.schema(node.name):
                raise QueryError(
                    f"{node.stream} has no column {column}, only {', '.join(names)}",
                    query=self._graph.plan.query,
                    position=max(self._graph.plan.query.lower().find(node.event_time), 0),
                    length=len(column),
                )
            batch = replace(batch, received=with_event_time(batch.table, column))
            return self._dated_rows(step, batch, column)
        fact = f"time column of {node.name}"  # A redriven row of a table does not name it.
        column = step.store.facts[fact] = column or step.store.facts.get(fact, "")
        times, columns = np.zeros(len(batch), np.int64), Columns(batch.columns.key, column)
        return Rows(batch.table, times, columns, batch.type, not batch.is_of_tables, batch.upstream)
