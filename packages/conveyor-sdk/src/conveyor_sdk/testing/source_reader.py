"""Reads a source as a sidecar does: partition by partition, within the granted credit.

Each record gets an arrival time: the highest event time that its source has reached, plus a random
delay if there is disorder. No record therefore arrives before the event time of one that was read
earlier.

After a crash, a partition that has unacknowledged tables is reopened with a cut plan, and what the
source then sends is redelivered.
"""

from __future__ import annotations

import asyncio
import heapq
from collections import deque
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import accumulate, pairwise
from typing import NamedTuple

from conveyor_sdk._runtime.sources.source_stream import SourceStream
from conveyor_sdk._runtime.workers import Workers
from conveyor_sdk.carrier import Frame, Origin, SourceRecords, from_records, split_read_response
from conveyor_sdk.carrier.columns import read_u32, write_u32, write_u64
from conveyor_sdk.carrier.table_paths import cut_path
from conveyor_sdk.context import context_of
from conveyor_sdk.errors import SdkError
from conveyor_sdk.handlers.sources import Source
from conveyor_sdk.source_events import LOWEST_WATERMARK_LIMIT, NO_WATERMARK_LIMIT
from conveyor_sdk.testing.results import PIPELINE, DeadLetter, PipelineRun
from conveyor_sdk.testing.scenario import Scenario
from conveyor_sdk.testing.topology import Stage
from conveyor_sdk.wire import closed_pb2, record_pb2, source_pb2, tables_pb2

MESSAGES_MAX = 16
_FEATURES = source_pb2.SourceFeature.values()[1:]
EARLIEST = -(2**63)
"""The arrival time of records before their source has produced any event time."""


@dataclass(slots=True)
class _SourceBatch:
    """A batch from the source.

    Attributes:
        open: The number of its unacknowledged records.
        position: The position after it.
        credit: The number of its records and placeholders.
        cut: The first and the end offset, if it is a cut of several rows.
        path: The path of its records.
        times: The acknowledged event times that the watermark does not follow yet.
        limit_us: Its watermark limit.
    """

    open: int
    position: bytes
    credit: int
    cut: tuple[int, ...] = ()
    path: int = 0
    times: list[int] = field(default_factory=list)
    limit_us: int = NO_WATERMARK_LIMIT


class Arrival(NamedTuple):
    """A record waiting to enter the pipeline. Instances sort in arrival order.

    Attributes:
        at: The arrival time, in microseconds of Unix time.
        number: Its sequence number within its source.
        offset: Its offset in a frame.
        body: The record, serialized as an element of a frame's body.
        event_time: Its event time in microseconds of Unix time, if it has one.
        batch: The source batch that contained it.
        rows: Its number of rows if it is a table, otherwise 0.
    """

    at: int
    number: int
    offset: int
    body: bytes
    event_time: int | None
    batch: _SourceBatch
    rows: int = 0


class _OpenPartition:
    """The stream of one partition."""

    def __init__(
        self, stream_of: Source, call: record_pb2.Call, workers: Workers, name: str
    ) -> None:
        self.name = name
        self.committed = b""
        self.read = 0
        self.limit_us = NO_WATERMARK_LIMIT
        self.is_read = False
        """Whether the partition is finished or the record limit has been reached."""
        self.batches: deque[_SourceBatch] = deque()  # Bounded by the disorder.
        self.requests: asyncio.Queue[source_pb2.ReadRequest | None] = asyncio.Queue(MESSAGES_MAX)
        self.answers: asyncio.Queue[bytes] = asyncio.Queue(MESSAGES_MAX)
        stream = SourceStream(stream_of, context_of(call), self.answers.put, workers.run)
        self._serving = asyncio.create_task(stream.run(self._asked()))

    async def _asked(self) -> AsyncIterator[source_pb2.ReadRequest]:
        while (request := await self.requests.get()) is not None:
            yield request

    async def close(self) -> None:
        await self.requests.put(None)
        while not self._serving.done():  # a writer may still wait for room
            if not self.answers.empty():
                self.answers.get_nowait()
            await asyncio.sleep(0)
        await self._serving


class SourceReader:
    """Provides the records of one source in arrival order.

    Args:
        stage: The stage of the source to read.
        scenario: The parameters of the run.
        workers: Runs the source's `ended` callback.
        result: Receives the record counts and the positions.
        prefix: The prefix of its partition names in `result` and in `Scenario.resume`.

    Attributes:
        reached: The latest acknowledged event time. None while unread partitions may have earlier
            records.
        last_arrival: The arrival time of the last acknowledged record.
        is_finished: Whether the source will never produce another record.
    """

    def __init__(
        self, stage: Stage, scenario: Scenario, workers: Workers, result: PipelineRun, prefix: str
    ) -> None:
        assert isinstance(stage.service, Source)
        self.stage = stage
        self.reached: int | None = None
        self.last_arrival: int | None = None
        self.is_finished = False
        self._has_crashed = False
        self._source = stage.service
        self._scenario = scenario
        self._workers = workers
        self._result = result
        self._prefix = prefix
        self._chance = scenario.chance(f"disorder of {stage.name}")
        self._unopened: list[str] | None = None
        self._partition: _OpenPartition | None = None
        self._waiting: list[Arrival] = []
        """A heap."""
        self._count = 0
        self._latest = EARLIEST
        """The highest event time that was read."""

    @property
    def origin(self) -> Origin:
        """The origin of the records that were taken last."""
        assert self._partition is not None
        term = 0 if self._source.stable_offsets else 1
        return Origin(PIPELINE, self.stage.name, self._partition.name, term=term)

    def frame_of(self, arrivals: Sequence[Arrival]) -> Frame:
        """Return the frame of the records that were taken last."""
        bodies = [one.body for one in arrivals]
        lengths, offsets = write_u32(map(len, bodies)), [one.offset for one in arrivals]
        frame = from_records(b"".join(bodies), lengths, self.origin, offsets)
        if not any(one.rows for one in arrivals):
            return frame
        return replace(
            frame,
            rows_column=write_u32(one.rows for one in arrivals),
            paths_column=write_u64(one.batch.path for one in arrivals),
        )

    async def next_arrival(self) -> int | None:
        """Return the next record's arrival time, if any. All taken records must be acknowledged."""
        if self._unopened is None:
            self._unopened = list(await self._source.partition_names())
        while not await self._fill():
            await self.close()
            if self._left() == 0 or not self._unopened:
                self.is_finished = self._source.bounded and self._left() != 0
                return None
            await self._open(self._unopened.pop(0))
        return self._waiting[0].at

    async def take(self, count: int, until: int | None) -> list[Arrival]:
        """Take up to `count` records of one partition that arrive no later than `until`."""
        if self._has_crashed:
            self._has_crashed = False
            await self._replay()
        taken: list[Arrival] = []
        # For a seed to reproduce the run, nothing may depend on how the source batches.
        reads_on = self._scenario.seed is not None
        while len(taken) < count and (await self._fill() if reads_on else self._has_next()):
            if until is not None and self._waiting[0].at > until:
                break
            taken.append(heapq.heappop(self._waiting))
        return taken

    def put_back(self, arrivals: Sequence[Arrival]) -> None:
        """Return taken records for redelivery."""
        self._has_crashed = any(one.rows for one in arrivals)
        for arrival in arrivals:
            heapq.heappush(self._waiting, arrival)

    async def ended(self, arrivals: Sequence[Arrival]) -> None:
        """Acknowledge records."""
        times: list[int] = []
        for arrival in arrivals:
            batch = arrival.batch
            batch.open -= 1
            if arrival.event_time is not None and batch.limit_us != LOWEST_WATERMARK_LIMIT:
                batch.times.append(min(arrival.event_time, batch.limit_us))
            # The other key buckets of a cut can have earlier rows.
            if not (batch.cut and batch.open):
                times += batch.times
                batch.times.clear()
        # Unopened partitions hold back the watermark.
        if times and not (self._source.bounded and self._unopened):
            self.reached = max(times if self.reached is None else [self.reached, *times])
        self.last_arrival = arrivals[-1].at
        await self._commit()

    async def close(self) -> None:
        """Close the open partition's stream."""
        partition, self._partition = self._partition, None
        if partition is not None:
            await partition.close()

    def _left(self) -> int | None:
        """Return how many more records the run wants, or None for no limit."""
        records = self._scenario.records
        return None if records is None else max(0, records - self._count)

    async def _open(self, name: str) -> None:
        resume, position = self._scenario.resume.get(self._prefix + name), b""
        if self._source.stable_offsets and isinstance(resume, int):
            position = resume.to_bytes(8, "big")
        elif resume is not None:
            position = self._source.positions.encode(resume)
        self._latest = EARLIEST
        self._partition = await self._opened(name, position, None)

    async def _opened(
        self, name: str, position: bytes, plan: tables_pb2.CutPlan | None
    ) -> _OpenPartition:
        call = self._scenario.call(self.stage, 1)
        partition = _OpenPartition(self._source, call, self._workers, name)
        partition.committed = position
        opening = source_pb2.OpenPartition(
            partition=name, resume=position, committed=position, assignment_term=1, cut_plan=plan
        )
        first = source_pb2.ReadRequest(open=opening, call=call, understands=_FEATURES)
        await partition.requests.put(first)
        return partition

    async def _replay(self) -> None:
        """Read the uncommitted batches again, and replace the waiting records with the new ones."""
        old = self._partition
        assert old is not None
        await self.close()
        plan = tables_pb2.CutPlan(
            ranges=[offset for batch in old.batches for offset in batch.cut],
            horizon=int.from_bytes(old.batches[-1].position, "big"),
        )
        self._partition = partition = await self._opened(old.name, old.committed, plan)
        partition.batches, partition.is_read = old.batches, old.is_read
        wanted = sum(batch.credit for batch in old.batches)
        credit = record_pb2.Credit(records_limit=wanted, bytes_limit=2**63)
        await partition.requests.put(source_pb2.ReadRequest(credit=credit))
        again: dict[int, tuple[bytes, int]] = {}
        why = "it did not yield the same rows at the same offsets"
        while partition.read < wanted:
            answer = split_read_response(await partition.answers.get())
            if (batch := answer.batch) is not None:
                partition.read += len(batch.offsets) + len(batch.oversize)
                again.update(zip(batch.offsets, _bodies(batch), strict=True))
            elif answer.progress is not None and answer.progress.HasField("watermark_limit_us"):
                partition.limit_us = answer.progress.watermark_limit_us
            elif answer.progress is None and answer.backlog is None:
                why = why if answer.failure is None else answer.failure.reason
                break
        if partition.read != wanted or any(
            one.offset not in again or (again[one.offset][1] or 1) != (one.rows or 1)
            for one in self._waiting
        ):
            raise SdkError(f"source {self.stage.name} cannot be replayed after a crash: {why}")
        self._waiting = [
            one._replace(body=again[one.offset][0], rows=again[one.offset][1])
            for one in self._waiting
        ]

    def _has_next(self) -> bool:
        """Return whether a record is waiting that no unread record can precede."""
        assert self._partition is not None
        return bool(self._waiting) and (
            self._partition.is_read or self._waiting[0].at <= self._latest
        )

    async def _fill(self) -> bool:
        """Read until the open partition's next record is known; return whether there is one."""
        partition = self._partition
        if partition is None:
            return False
        while not self._has_next() and not partition.is_read:
            more = min(self._scenario.batch, self._left() or self._scenario.batch)
            credit = record_pb2.Credit(records_limit=partition.read + more, bytes_limit=2**63)
            await partition.requests.put(source_pb2.ReadRequest(credit=credit))
            answer = split_read_response(await partition.answers.get())
            if answer.progress is not None:
                await self._advance(partition, answer.progress)
                continue
            if answer.backlog is not None:
                if not answer.backlog.HasField("replication"):
                    self._result.backlogs[self._prefix + partition.name] = answer.backlog.records
                continue
            if answer.failure is not None:
                self._result.source_failures[self._prefix + partition.name] = answer.failure.reason
            if answer.batch is not None:
                self._add(partition, answer.batch)
                await self._commit()
            partition.is_read = answer.batch is None or self._left() == 0
        return self._has_next()

    async def _advance(self, partition: _OpenPartition, progress: source_pb2.LogProgress) -> None:
        """Queue a position without records behind the batches that were read, or note a limit."""
        if progress.HasField("watermark_limit_us"):
            partition.limit_us = progress.watermark_limit_us
            return
        position = progress.position
        if self._source.stable_offsets:
            position = progress.next_offset.to_bytes(8, "big")
            read = partition.batches[-1].position if partition.batches else partition.committed
            if progress.next_offset <= int.from_bytes(read, "big"):
                return
        partition.batches.append(_SourceBatch(0, position, 0))
        await self._commit()

    def _add(self, partition: _OpenPartition, batch: SourceRecords) -> None:
        records = closed_pb2.RecordRun.FromString(batch.body).records
        stable = self._source.stable_offsets
        for unsent in batch.oversize:
            if unsent.reason:
                payload = record_pb2.Record.FromString(unsent.record).payload
                letter = DeadLetter(self.stage.name, payload, unsent.reason, unsent.detail, 0)
                self._result.dead_letters.append(letter)
            else:
                self._result.oversize.append(unsent)
        if batch.oversize and batch.oversize[-1].before == len(records):
            position = batch.oversize[-1].position
        else:
            position = (batch.offsets[-1] + 1).to_bytes(8, "big") if stable else batch.positions[-1]
        sent = _SourceBatch(len(records), position, len(records) + len(batch.oversize))
        sent.limit_us = partition.limit_us
        count = sum(read_u32(batch.rows)) if batch.rows else len(records)
        if batch.rows and count > 1:
            sent.cut = (batch.first_offset, batch.offsets[-1] + 1)
            sent.path = cut_path(by_key=len(records) > 1)
        partition.batches.append(sent)
        for place, (record, (body, rows)) in enumerate(zip(records, _bodies(batch), strict=True)):
            time = record.event_time.ToMicroseconds() if record.HasField("event_time") else None
            number = self._count + place
            offset = batch.offsets[place] if stable else number
            arrival = Arrival(self._arrival(time), number, offset, body, time, sent, rows)
            heapq.heappush(self._waiting, arrival)
        self._result.records_read += count
        self._count += count + len(batch.oversize)
        partition.read += sent.credit

    def _arrival(self, event_time: int | None) -> int:
        """Return the arrival time of the record that was just read."""
        disorder = self._scenario.disorder_us
        if event_time is not None:
            self._latest = max(self._latest, event_time)
        elif disorder or self._scenario.tick_us:
            raise SdkError(
                f"a record of source {self.stage.name} has no event time, which disorder and "
                "tick need; yield Record(value, event_time=...)"
            )
        return self._latest + (self._chance.randrange(disorder) if disorder else 0)

    async def _commit(self) -> None:
        """Commit the positions of fully acknowledged batches, and notify the source."""
        partition = self._partition
        assert partition is not None
        while partition.batches and not partition.batches[0].open:
            position = partition.committed = partition.batches.popleft().position
            decoded = self._source.positions.decode(position)
            self._result.positions[self._prefix + partition.name] = decoded
            ended = source_pb2.Ended(partition=partition.name, position=position)
            await partition.requests.put(source_pb2.ReadRequest(ended=ended))


def _bodies(batch: SourceRecords) -> list[tuple[bytes, int]]:
    """Return each serialized record of a batch, with its number of rows if it is a table."""
    lengths = read_u32(batch.lengths)
    bounds = pairwise(accumulate(lengths, initial=0))
    rows = read_u32(batch.rows) if batch.rows else [0] * len(lengths)
    return [(batch.body[start:end], one) for (start, end), one in zip(bounds, rows, strict=True)]
