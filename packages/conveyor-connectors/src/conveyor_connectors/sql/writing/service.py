"""The sink's service: the SDK's transactional table sink, with JSON records left unparsed.

The SDK would convert records to a table, in which an omitted field is a null and a long decimal is
a float. The SDK still deduplicates, orders retries and isolates the rows that the database rejects.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from itertools import groupby
from typing import Any

import numpy as np
import pyarrow as pa

from conveyor_connectors.sql.dialects.base import Backend
from conveyor_connectors.sql.settings import SqlSink
from conveyor_connectors.sql.writing.rows import Rows, is_tombstone, json_rows, table_rows
from conveyor_connectors.sql.writing.writer import write_rows
from conveyor_connectors.stage import Stage
from conveyor_sdk import Reject, Sink
from conveyor_sdk.handlers.calls.called_service import Limits
from conveyor_sdk.handlers.calls.record_requests import RecordsRequest
from conveyor_sdk.handlers.definition import Options
from conveyor_sdk.handlers.tabular.batches import Batch, BatchReader, Indexes
from conveyor_sdk.handlers.tabular.options import TableOptions
from conveyor_sdk.handlers.tabular.sinks import DatabaseTableSink
from conveyor_sdk.wire import record_pb2

_PAYLOADS = pa.schema({"\0payload": pa.large_binary()})
_ARROW_START = b"\xff\xff\xff\xff"


class _Reader(BatchReader):
    """Reads consecutive JSON records as one batch with a column of their payloads."""

    def read(
        self,
        request: RecordsRequest,
        places: Sequence[int],
        errors: dict[int, BaseException],
        ignored: Mapping[int, Indexes] | None = None,
    ) -> list[Batch]:
        payloads, batches = request.payloads, []
        records: list[record_pb2.Record] = []
        for is_arrow, group in groupby(places, lambda at: payloads[at][:4] == _ARROW_START):
            run = list(group)
            if is_arrow:
                batches += super().read(request, run, errors, ignored)
                continue
            others = request.others or [b""] * len(payloads)
            records = records or list(map(record_pb2.Record.FromString, others))
            for is_table, part in groupby(run, lambda at: records[at].HasField("table")):  # noqa: B023
                some = list(part)
                if is_table:  # The SDK reports the damaged payload.
                    batches += super().read(request, some, errors, ignored)
                else:
                    table = pa.table([[payloads[at] for at in some]], schema=_PAYLOADS)
                    zeros = np.zeros(len(some), np.int64)
                    batches.append(Batch(table, np.array(some), zeros, records))
        return batches


class _Service(DatabaseTableSink):
    def value_of(self, batch: Batch) -> object:
        return batch


def build_sink(config: SqlSink, backend: Backend, stage: Stage) -> Sink:
    """Return the service of a SQL sink."""
    database = backend.destination()

    def write(table: pa.Table, db: Any) -> None:
        batch: Batch = table  # The annotation selects a table sink; see `value_of`.
        try:
            rows = _rows_of(batch, config.keys)
            write_rows(config, backend.session(db), rows, is_table=batch.is_of_tables)
        except ValueError as error:  # Arrow cannot convert a value; bisection finds its row.
            raise Reject(f"table {config.table}: {error}") from None

    stage.resources.callback(backend.close)
    stage.resources.push_async_callback(asyncio.to_thread, database.close)
    service = _Service(write, Options(stage.service), Limits(), database, TableOptions())
    service.reader = _Reader(None, joins_tables=True, splits_headers=False)
    service.needs_order = config.mode == "upsert"
    return service


def _rows_of(batch: Batch, keys: Sequence[str]) -> Rows:
    if not batch.is_of_tables and batch.received.schema == _PAYLOADS:
        records = [batch.records[place] for place in batch.inputs]
        return json_rows(batch.received[0].to_pylist(), records, keys)
    rows = table_rows(batch.received)
    if deleting := [place for place in batch.inputs if is_tombstone(batch.records[place])]:
        rows.deletes = set(np.flatnonzero(np.isin(batch.places, deleting)).tolist())
    return rows
