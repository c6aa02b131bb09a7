"""Calls a sink or a transform, and retries and dead-letters records as its sidecar does."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import grpc

from conveyor_connectors.testing.link import Link
from conveyor_connectors.testing.results import DeadLetter, Result, Waiting
from conveyor_sdk.carrier import FRAME_RECORDS_MAX, Origin, key_hash
from conveyor_sdk.carrier.end_of_input import END_OF_INPUT, HIGHEST_WATERMARK_US
from conveyor_sdk.carrier.lineage import lineage
from conveyor_sdk.carrier.requests import OVERTIME
from conveyor_sdk.record import to_wire
from conveyor_sdk.tables.frames import holds_table
from conveyor_sdk.wire import (
    info_pb2,
    record_pb2,
    sink_pb2,
    sink_pb2_grpc,
    transform_pb2,
    transform_pb2_grpc,
)

ATTEMPTS = 3
CALL_TIMEOUT = timedelta(seconds=15)
"""The time limit of a call to a service that declares none."""


@dataclass(slots=True)
class _Pending:
    """A record that is not acknowledged yet."""

    offset: int
    record: record_pb2.Record
    attempt: int = 1
    is_suspect: bool = False
    """It failed together with others, so it is retried in smaller batches."""


def _encoded(item: Any) -> record_pb2.Record:
    if not holds_table(item):
        return to_wire(item)
    from conveyor_sdk.tables import ipc  # noqa: PLC0415 - it imports Arrow

    table = getattr(item, "value", item)
    record = record_pb2.Record(payload=ipc.encode(table), headers=getattr(item, "headers", None))
    record.table.rows = table.num_rows
    return record


class Delivery:
    """Records on their way to a sink or a transform.

    Args:
        link: The connection.
        items: Values, `Record`s or Arrow tables.
        first: The offset of the first item. Equal offsets give equal record IDs.
        partition: The source partition, which is also part of a record ID.

    Attributes:
        result: The outputs and dead letters so far.
    """

    def __init__(self, link: Link, items: Iterable[Any], first: int, partition: str = "0") -> None:
        self.result = Result()
        self._link = link
        self._origin = Origin(link.call.pipeline, "source", partition)
        self._pending = [_Pending(at, _encoded(item)) for at, item in enumerate(items, first)]
        self._is_sink = link.description.kind == info_pb2.KIND_SINK

    @classmethod
    def of_end(cls, link: Link) -> Delivery:
        """Return the delivery of an end-of-input record, with an ID of its own."""
        delivery = cls(link, [b""], next(link.terms), END_OF_INPUT)
        record = delivery._pending[0].record
        record.type = END_OF_INPUT
        record.event_time.FromMicroseconds(HIGHEST_WATERMARK_US)
        return delivery

    def add_headers(self, headers: Callable[[int], Mapping[str, str]]) -> None:
        """Give each record the headers for its offset."""
        for one in self._pending:
            one.record.headers.update(headers(one.offset))

    def run(self) -> Result:
        """Call the service until every record is acknowledged.

        Raises:
            Waiting: The service is busy. The next call resumes with the remaining records.
        """
        limit = self._link.description.batch_records_max or FRAME_RECORDS_MAX
        while self._pending:
            batch = self._pending[:limit]
            batch = [one for one in batch if one.attempt == batch[0].attempt]
            if suspects := [one for one in batch if one.is_suspect]:
                batch = suspects[: max(1, len(suspects) // 2)]
            response = self._link.background.run(self._call(batch), "the service's response")
            self._settle(batch, response)
        return self.result

    async def _call(self, batch: list[_Pending]) -> Any:
        link, call = self._link, self._link.new_call()
        call.attempt, call.last_attempt = batch[0].attempt, batch[0].attempt >= ATTEMPTS
        timeout = link.description.call_timeout.ToTimedelta() or CALL_TIMEOUT
        call.timeout.FromTimedelta(timeout)
        kind = sink_pb2.SinkRequest if self._is_sink else transform_pb2.TransformRequest
        request = kind(call=call, records=[one.record for one in batch], batch_id=1)
        request.lineage = b"".join(lineage(self._origin, one.offset, 0) for one in batch)
        if link.description.commit_marks:
            request.progress.origins.add(origin=self._origin.encode(), paths=[0])
        method: Any = transform_pb2_grpc.TransformStub(link.channel).Process
        if isinstance(request, sink_pb2.SinkRequest):
            method = sink_pb2_grpc.SinkStub(link.channel).Write
            if link.description.needs_order:
                request.turns.extend(key_hash(one.record.key) for one in batch)
        allowed_s = timeout.total_seconds() * (OVERTIME if len(batch) > 1 else 1)
        try:
            return await method(request, timeout=allowed_s)
        except grpc.aio.AioRpcError as error:
            raise AssertionError(f"the call failed: {error.code()}: {error.details()}") from None

    def _settle(self, batch: list[_Pending], response: Any) -> None:
        for record in () if self._is_sink else response.records:
            self.result.add(record)
        again = {
            batch[failure.index].offset
            for failure in response.failures
            if self._is_retried(batch[failure.index], failure, len(batch))
        }
        done = {one.offset for one in batch} - again
        self._pending = [one for one in self._pending if one.offset not in done]
        busy = [one for one in response.failures if one.kind == record_pb2.FAILURE_KIND_BUSY]
        if len(busy) == len(batch):
            raise Waiting(busy[0].reason)

    def _is_retried(self, one: _Pending, failure: record_pb2.Failure, batch_size: int) -> bool:
        """Apply a failure to its record, and return whether the record is redelivered."""
        self._link.reasons.append(f"{failure.reason} {failure.detail}")
        record = one.record
        if failure.kind == record_pb2.FAILURE_KIND_ROWS:
            for row in failure.rows:
                payload = record_pb2.Record.FromString(row.record).payload
                self.result.dead_letters.append(DeadLetter(payload, row.reason))
                record.skipped_rows.append(row.row)
            return len(record.skipped_rows) < record.table.rows
        if failure.kind in (record_pb2.FAILURE_KIND_BUSY, record_pb2.FAILURE_KIND_NOT_BEGUN):
            return True
        if failure.kind != record_pb2.FAILURE_KIND_REJECT:
            one.is_suspect = failure.shared and batch_size > 1
            one.attempt += not one.is_suspect
            if one.attempt <= ATTEMPTS:
                return True
        self.result.dead_letters.append(DeadLetter(record.payload, failure.reason))
        return False
