"""A transactional sink that takes tables as they are, and JSON records unparsed.

The SDK would convert records to a table, in which an omitted field is a null and a long decimal is
a float. The SDK still deduplicates, orders retries and isolates the rows that a handler rejects.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from itertools import groupby
from typing import Any

import numpy as np
import pyarrow as pa

from conveyor_connectors.stage import Stage
from conveyor_sdk import Reject, Sink
from conveyor_sdk.carrier import native
from conveyor_sdk.destinations.database import Database
from conveyor_sdk.handlers.calls.called_service import Limits
from conveyor_sdk.handlers.calls.record_requests import RecordsRequest
from conveyor_sdk.handlers.definition import Options
from conveyor_sdk.handlers.tabular.batches import Batch, BatchReader, Indexes
from conveyor_sdk.handlers.tabular.options import TableOptions
from conveyor_sdk.handlers.tabular.sinks import DatabaseTableSink
from conveyor_sdk.wire import record_pb2

_PAYLOADS = pa.schema({"\0payload": pa.large_binary()})
_ARROW_START = b"\xff\xff\xff\xff"


class _Unparsed(Sequence[record_pb2.Record]):
    """The metadata of a call without tables. A record is parsed each time it is accessed."""

    def __init__(self, others: list[bytes]) -> None:
        self.others = others

    def __len__(self) -> int:
        return len(self.others)

    def __getitem__(self, place: Any) -> Any:
        return record_pb2.Record.FromString(self.others[place])


class _Reader(BatchReader):
    """Reads consecutive JSON records as one batch with a column of their payloads."""

    is_binary = is_lazy = False

    def read(
        self,
        request: RecordsRequest,
        places: Sequence[int],
        errors: dict[int, BaseException],
        ignored: Mapping[int, Indexes] | None = None,
    ) -> list[Batch]:
        payloads, batches = request.payloads, []
        if self.is_lazy and places and _has_only_records(request):
            return [_batch_of(payloads, places, _Unparsed(request.others))]
        records: list[record_pb2.Record] = []

        def holds_arrow(at: int) -> bool:
            if payloads[at][:4] != _ARROW_START:
                return False
            others = request.others[at] if request.others else b""
            return not self.is_binary or record_pb2.Record.FromString(others).HasField("table")

        for is_arrow, group in groupby(places, holds_arrow):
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
                    batches.append(_batch_of(payloads, some, records))
        return batches


def _has_only_records(request: RecordsRequest) -> bool:
    """Return whether it is certain, without parsing, that no input is in Arrow's format."""
    is_plain = native.COMPILED and native.record_fields.header_values(request.others, b"")
    return bool(is_plain) and _ARROW_START not in [one[:4] for one in request.payloads]


def _batch_of(
    payloads: list[bytes], places: Sequence[int], records: Sequence[record_pb2.Record]
) -> Batch:
    table = pa.table([[payloads[at] for at in places]], schema=_PAYLOADS)
    return Batch(table, np.array(places), np.zeros(len(places), np.int64), records)


class _Service(DatabaseTableSink):
    def value_of(self, batch: Batch) -> object:
        return batch


def batch_sink(
    stage: Stage,
    destination: Database,
    write: Callable[[Batch, Any], None],
    target: str,
    *,
    timeout: float | None = None,
    is_binary: bool = False,
    is_lazy: bool = False,
) -> Sink:
    """Return a sink that calls `write(batch, db)`, and that closes its destination.

    A `ValueError` rejects the rows that cause it, with `target` at the start of the reason. With
    `is_binary`, a record is never taken for a redriven row in Arrow's format. Set `is_lazy` if
    `write` uses `header_values`, and rarely `Batch.records`.
    """

    def handle(table: pa.Table, db: Any) -> None:
        try:
            write(table, db)  # The annotation selects a table sink; see `value_of`.
        except ValueError as error:
            raise Reject(f"{target}: {error}") from None

    stage.resources.push_async_callback(asyncio.to_thread, destination.close)
    options = Options(stage.service, timeout=timeout)
    service = _Service(handle, options, Limits(), destination, TableOptions())
    service.reader = reader = _Reader(None, joins_tables=True, splits_headers=False)
    reader.is_binary, reader.is_lazy = is_binary, is_lazy
    return service


def json_records(batch: Batch) -> tuple[list[bytes], list[record_pb2.Record]] | None:
    """Return the payloads and the metadata of a batch of records, or None if it is a table."""
    if (payloads := json_payloads(batch)) is None:
        return None
    return payloads, [batch.records[place] for place in batch.inputs]


def json_payloads(batch: Batch) -> list[bytes] | None:
    """Return the payloads of a batch of records, or None if it is a table."""
    if batch.is_of_tables or batch.received.schema != _PAYLOADS:
        return None
    return list(batch.received[0].to_numpy())


def header_values(batch: Batch, name: str) -> list[str]:
    """Return one header of each input, or an empty string where it is missing."""
    if isinstance(records := batch.records, _Unparsed):
        others = [records.others[place] for place in batch.inputs]
        if found := native.record_fields.header_values(others, name.encode()):
            return found
    return [records[place].headers.get(name, "") for place in batch.inputs]
