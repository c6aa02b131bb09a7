"""Reads one partition of a source, and validates the responses as a sidecar does."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from hashlib import sha256
from typing import NamedTuple, Self

import grpc.aio

from conveyor_sdk.carrier import MalformedMessage, Origin, SourceRecords, split_read_response
from conveyor_sdk.carrier.exchange import READ_METHOD
from conveyor_sdk.wire import closed_pb2
from conveyor_sdk.wire.record_pb2 import Credit
from conveyor_sdk.wire.source_pb2 import OpenPartition, ReadRequest
from conveyor_sidecar.core.events import SourceBatchRead
from conveyor_sidecar.core.source.batches import BatchRejected, number_batch
from conveyor_sidecar.core.table import InstanceKey
from conveyor_sidecar.errors import ProtocolError
from conveyor_sidecar.routing.services.service_responses import (
    check_progress,
    offsets_column,
    source_position,
    tombstones,
)
from conveyor_sidecar.routing.services.source_streams import UNDERSTOOD
from conveyor_sidecar.service_check.target import PIPELINE, Target
from conveyor_sidecar.service_check.verdicts import Tolerated, Violation

_AMPLE_BYTES = 2**40
_OFFSETS_REMEDY = (
    "send one offset for each record, strictly increasing from `resume`, which is the next offset "
    "to read as 8 big-endian bytes"
)
_POSITIONS_REMEDY = "send one position of 1 to 1,024 bytes for each record, and no offsets"


class Position(NamedTuple):
    """Where to resume, and the number of records and of placeholders before that."""

    resume: bytes = b""
    log_identity: bytes = b""
    records: int = 0


START = Position()


class SourceReader:
    """One `Source.Read` stream, as a context manager. Only `wait` processes responses.

    Attributes:
        records: The stable offset, or else 0, and a digest of each record and placeholder.
        positions: The position after each batch. A sidecar resumes only at these.
        overdraft: The totals at which a batch was sent without credit, if one was.
        finished: Whether the source has sent `Finished`.
        revoked: Whether the source has sent `Revoked` since the partition was opened.
        closed: Whether the source has ended the stream after `Finished`.
    """

    def __init__(self, target: Target, partition: str) -> None:
        self.records: list[tuple[int, bytes]] = []
        self.positions: list[Position] = []
        self.overdraft = ""
        self.finished = self.revoked = self.closed = False
        self._target = target
        self._partition = partition
        self._stable = target.description.stable_offsets
        self._first_request = b""
        self._credit = Credit()
        self._bytes = self._next_offset = 0
        self._log_identity = b""

    async def __aenter__(self) -> Self:
        self._call: grpc.aio.StreamStreamCall[bytes, bytes]
        self._call = self._target.channel.stream_stream(READ_METHOD)()
        # Cancelling a read would cancel the stream, so a task keeps it open between waits.
        self._reading = asyncio.create_task(self._call.read())
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self._call.cancel()
        await asyncio.gather(self._reading, return_exceptions=True)
        if isinstance(error, grpc.aio.AioRpcError) and error.code() is grpc.StatusCode.INTERNAL:
            await self._target.expect_stream(READ_METHOD, self._first_request)

    async def send(self, request: ReadRequest) -> None:
        """Send a request. If the stream has failed, `wait` reports it."""
        if not self._first_request:
            request.MergeFrom(ReadRequest(call=self._target.call(), understands=UNDERSTOOD))
            self._first_request = request.SerializeToString()
        with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
            await self._call.write(request.SerializeToString())

    async def open(self, at: Position = START) -> None:
        """Open the partition."""
        self.finished = self.revoked = False
        self._next_offset = int.from_bytes(at.resume, "big") if self._stable else 0
        request = OpenPartition(
            partition=self._partition,
            assignment_term=1,
            from_start=not at.resume,
            resume=at.resume,
            log_identity=at.log_identity,
        )
        await self.send(ReadRequest(open=request))

    async def grant(self, records: int, size: int = _AMPLE_BYTES) -> None:
        """Set the stream's limits."""
        self._credit = Credit(records_limit=records, bytes_limit=size)
        await self.send(ReadRequest(credit=self._credit))

    async def read(self, total: int, within_s: float = 0) -> bool:
        """Grant credit for `total` records, and wait for them."""
        await self.grant(max(total, self._credit.records_limit))
        return await self.wait_for(total, within_s)

    async def wait_for(self, total: int, within_s: float = 0) -> bool:
        """Wait for `total` records or for `Finished`. Return False on timeout."""
        return await self.wait(lambda: len(self.records) >= total or self.finished, within_s)

    async def watch(self) -> None:
        """Process the responses of a period in which no batch should arrive."""
        await self.wait(lambda: bool(self.overdraft), self._target.options.quiet_s)

    async def wait(self, until: Callable[[], bool], within_s: float = 0) -> bool:
        """Process responses until a condition holds or the time is over; return the condition."""
        with suppress(TimeoutError):
            async with asyncio.timeout(within_s or self._target.options.timeout_s):
                while not (until() or self.closed):
                    await asyncio.wait([self._reading])
                    self._receive(self._reading.result())
                    self._reading = asyncio.create_task(self._call.read())
        return until()

    def _receive(self, data: object) -> None:
        if not isinstance(data, bytes):
            self.closed = True
            if not self.finished:
                raise (Violation if self._target.description.bounded else Tolerated)(
                    "the source ended its stream without Finished, so a sidecar keeps reopening it",
                    "keep the stream open, and send Finished at the end of a bounded partition",
                )
            return
        try:
            response = split_read_response(data)
            if response.batch and (response.batch.lengths or response.batch.oversize):
                self._take(response.batch)
            elif response.progress:
                check_progress(response.progress, stable=self._stable)
                if not response.progress.HasField("watermark_limit_us"):
                    self._log_identity = response.progress.log_identity
                    self._next_offset = max(self._next_offset, response.progress.next_offset)
        except (ProtocolError, MalformedMessage, BatchRejected) as error:
            remedy = _OFFSETS_REMEDY if self._stable else _POSITIONS_REMEDY
            raise Violation(str(error), remedy) from None
        if response.failure:
            raise Violation(
                f"the source cannot read partition {self._partition!r}: {response.failure.reason}",
                "check that its input is available; if it needs a config, pass --config",
            )
        named = response.batch or response.finished or response.revoked
        if named and named.partition != self._partition:
            raise Violation(
                f"a message names partition {named.partition!r}, but {self._partition!r} is open; "
                "a sidecar ignores such messages",
                "copy OpenPartition.partition into every response",
            )
        self.finished |= response.finished is not None
        self.revoked |= response.revoked is not None

    def _take(self, batch: SourceRecords) -> None:
        if self.finished or self.revoked:
            last = "Finished" if self.finished else "Revoked"
            raise Violation(f"a batch came after {last}", f"send {last} after the last batch")
        if batch.rows:
            raise Violation("the source sent tables unasked", "obey Call.table_output")
        sent, credit = len(self.records), self._credit
        if sent >= credit.records_limit:
            self.overdraft = f"{sent} records were sent and records_limit is {credit.records_limit}"
        elif self._bytes >= credit.bytes_limit:
            self.overdraft = (
                f"{self._bytes} bytes were sent and bytes_limit is {credit.bytes_limit}"
            )
        oversize, oversize_offsets = tombstones(batch, self._stable)
        event = SourceBatchRead(
            InstanceKey(PIPELINE, "source", 0),
            1,
            batch.partition,
            body=batch.body,
            lengths=batch.lengths,
            position=source_position(batch, stable=self._stable),
            offsets=offsets_column(batch),
            oversize=oversize,
            oversize_offsets=oversize_offsets,
        )
        origin = Origin(PIPELINE, "source", batch.partition)
        self._next_offset = number_batch(event, origin, self._next_offset, self._stable).end
        records = closed_pb2.RecordRun.FromString(batch.body).records
        self._bytes += sum(record.ByteSize() for record in records)
        for offset, record in zip(batch.offsets or [0] * len(records), records, strict=True):
            self.records.append((offset, sha256(record.key + record.payload).digest()))
        for placeholder in reversed(batch.oversize):
            self.records.insert(sent + placeholder.before, (placeholder.offset, b""))
        self.positions.append(Position(event.position, self._log_identity, len(self.records)))
