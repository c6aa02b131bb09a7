"""Reads a source over `Source.Read`, one step at a time, as its sidecar does."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, NamedTuple

import grpc

from conveyor_connectors.testing.link import Link
from conveyor_connectors.testing.results import DeadLetter, Positions, Result, Stopped, Waiting
from conveyor_sdk.positions.log_offsets import LOG_MARKER
from conveyor_sdk.positions.position import log_identity
from conveyor_sdk.wire import record_pb2, source_pb2, source_pb2_grpc, tables_pb2

WINDOW = 1000
"""The credit that is granted at a time if no number of records is requested."""
MESSAGES_MAX = 10 * WINDOW


class Step(NamedTuple):
    """A point at which a source can resume.

    Attributes:
        partition: The partition that moved.
        positions: The positions of all partitions.
        rows: The number of rows that were read up to this point.
    """

    partition: str
    positions: Positions
    rows: int


class Reader:
    """One stream, with all partitions open. The source sends records only during `read`.

    Args:
        link: The connection.
        resume: Where to start reading.
        committed: The committed positions, which can be behind `resume`.
        tables: Whether the source may send tables.
        seek: Whether an operator has asked to read from the start.

    Attributes:
        result: Everything that was read so far.
        steps: Every position that the source has sent.
    """

    def __init__(
        self, link: Link, resume: Positions, committed: Positions, *, tables: bool, seek: bool
    ) -> None:
        self.result = Result(positions=dict(resume))
        self.steps: list[Step] = []
        self._link, self._committed, self._seek = link, dict(committed), seek
        self._term = next(link.terms)
        self._identities = {name: log_identity(position) for name, position in resume.items()}
        self._unfinished = set(link.description.partitions or ["0"])
        self._closed = set(self._unfinished)
        self._received = self._granted = 0
        self._responses: asyncio.Queue[Any] = asyncio.Queue(MESSAGES_MAX)
        self._call: record_pb2.Call | None = link.new_call()
        self._call.assignment_term, self._call.seeks = self._term, int(seek)
        if tables:
            self._call.table_output = tables_pb2.TABLE_OUTPUT_WHOLE
        link.background.run(self._connect(), "the source's stream")
        self._receiving = link.background.start(self._receive())

    def read(self, count: int | None = None) -> Result:
        """Read until `result` has `count` rows and dead letters, or the source has finished.

        Raises:
            Waiting: A partition failed. The next call opens it again.
            Stopped: A partition failed for good.
        """
        if count is None:
            return self.read_until(lambda _: False, "the source to finish")
        result = self.result
        reading = self._read(lambda: count - len(result.rows) - len(result.dead_letters))
        self._link.background.run(reading, f"{count} records")
        return result

    def read_until(self, condition: Callable[[Result], bool], what: str) -> Result:
        """Like `read`, but until `result` meets a condition. `what` describes it."""
        reading = self._read(lambda: 0 if condition(self.result) else WINDOW)
        self._link.background.run(reading, what)
        return self.result

    def commit(self, positions: Positions | None = None) -> None:
        """Tell the source that positions are committed. Defaults to the latest ones."""
        for name, position in (self.result.positions if positions is None else positions).items():
            self._committed[name] = position
            ended = source_pb2.Ended(partition=name, position=self._bare(position))
            self._link.background.run(self._send(ended=ended), "the source's stream")

    def close(self) -> None:
        """End the stream, and wait until the source has handled everything that it was sent."""
        self._link.background.run(self._close(), "the source to close its stream")

    async def _connect(self) -> None:
        self._stream = source_pb2_grpc.SourceStub(self._link.channel).Read()
        await self._open()

    async def _receive(self) -> None:
        try:
            async for response in self._stream:
                await self._responses.put(response)
            await self._responses.put("the source closed its stream")
        except grpc.aio.AioRpcError as error:
            await self._responses.put(f"the stream failed: {error.details()}")

    async def _close(self) -> None:
        await self._stream.done_writing()
        await asyncio.wrap_future(self._receiving)

    async def _send(self, **message: Any) -> None:
        features = source_pb2.SourceFeature.values()[1:] if self._call else None
        request = source_pb2.ReadRequest(call=self._call, understands=features, **message)
        self._call = None
        await self._stream.write(request)

    async def _open(self) -> None:
        while self._closed:
            name = min(self._closed)
            self._closed.remove(name)
            resume = self.result.positions.get(name, b"")
            opening = source_pb2.OpenPartition(
                partition=name,
                resume=self._bare(resume),
                assignment_term=self._term,
                from_start=self._seek and not resume,
                log_identity=log_identity(resume) if self._link.description.stable_offsets else b"",
                committed=self._bare(self._committed.get(name, b"")),
            )
            await self._send(open=opening)

    def _bare(self, position: bytes) -> bytes:
        return position[:8] if self._link.description.stable_offsets else position

    async def _read(self, wanted: Callable[[], int]) -> None:
        await self._open()
        while self._unfinished and (count := wanted()) > 0:
            if self._granted <= self._received:
                self._granted = self._received + count
                credit = record_pb2.Credit(records_limit=self._granted, bytes_limit=2**63)
                await self._send(credit=credit)
            response = await self._responses.get()
            assert not isinstance(response, str), response
            self._take(response)

    def _take(self, response: source_pb2.ReadResponse) -> None:
        match response.WhichOneof("message"):
            case "batch":
                self._take_batch(response.batch)
            case "progress":
                progress = response.progress
                if progress.log_identity:
                    self._identities[progress.partition] = progress.log_identity
                if progress.next_offset or progress.position:
                    self._move(progress.partition, progress.position, progress.next_offset - 1)
            case "finished":
                self._unfinished.discard(response.finished.partition)
            case "failure":
                failure = response.failure
                self._link.reasons.append(failure.reason)
                self._closed.add(failure.partition)
                is_final = failure.kind == record_pb2.FAILURE_KIND_REJECT
                raise (Stopped if is_final else Waiting)(failure.reason)

    def _take_batch(self, batch: source_pb2.SourceBatch) -> None:
        self._received += len(batch.records) + len(batch.oversize)
        unsent = list(batch.oversize)
        for index in range(len(batch.records) + 1):
            while unsent and unsent[0].before == index:
                one = unsent.pop(0)
                reason = one.reason or f"the record is too large: {one.size} bytes"
                self._link.reasons.append(f"{reason} {one.detail}")
                payload = record_pb2.Record.FromString(one.record).payload
                self.result.dead_letters.append(DeadLetter(payload, reason))
                self._move(batch.partition, one.position, one.offset)
            if index < len(batch.records):
                self.result.add(batch.records[index])
                position = batch.positions[index] if batch.positions else b""
                self._move(batch.partition, position, batch.offsets[index] if batch.offsets else 0)

    def _move(self, partition: str, position: bytes, offset: int) -> None:
        if self._link.description.stable_offsets:
            position = (offset + 1).to_bytes(8, "big")
            if identity := self._identities.get(partition):
                position += LOG_MARKER + identity
        self.result.positions[partition] = position
        self.steps.append(Step(partition, dict(self.result.positions), len(self.result.rows)))
