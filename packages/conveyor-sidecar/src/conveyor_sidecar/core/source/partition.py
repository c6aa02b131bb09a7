"""A source partition: what has been read, acknowledged and committed (R2).

Batches are tracked in the order in which they were read. The *low mark* is the end of the last
batch up to which all batches are acknowledged. Only the low mark is ever committed, under the
partition's term, and a rejected commit means that the partition has another owner. Everything below
the low mark is stable, so sinks may stop tracking it.

Ordinals number a partition's records in the order in which this sidecar and its predecessors read
them. With stable offsets, the source's offsets are used instead. Both only increase, so the routers
can tell an older commit from a newer one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from enum import Enum

from conveyor_sdk.carrier.lineage import Origin
from conveyor_sdk.carrier.progress import CommitMark
from conveyor_sidecar.core.effects import PositionCommit
from conveyor_sidecar.core.event_time.watermark import PartitionClock
from conveyor_sidecar.core.lanes.ack_tracking import PendingAck
from conveyor_sidecar.core.source.commit_marks import MarkBuilder
from conveyor_sidecar.core.source.cuts import Cuts
from conveyor_sidecar.core.table import NO_CUTS, CutPlan, InstanceKey, PartitionKey, SourcePartition


class PartitionState(Enum):
    """The state of a partition on its source stream."""

    CLOSED = "closed"  # Not requested on the current stream.
    READING = "reading"  # Requested.
    REVOKING = "revoking"  # Revoked, and waiting for the source's confirmation.
    FINISHED = "finished"  # Bounded, and read to its end.
    FAILED = "failed"  # The source cannot read it; it is retried later.


class Reading(PendingAck):
    """A batch read from a source, which stays open until all its records have ended.

    Attributes:
        partition: The partition that it was read from.
        records: The number of its records, including tombstones.
        more_rows: How many more rows than records it has, if its records are tables.
        size: The size of their bodies.
        end_ordinal: The first ordinal after the batch.
        end_position: The position at which reading resumes after the batch.
        since_ms: When it was read.
        push: The batch's number, if it was pushed.
        event_time_us: The event time of its last record.
    """

    __slots__ = (
        "end_ordinal",
        "end_position",
        "event_time_us",
        "more_rows",
        "partition",
        "push",
        "records",
        "since_ms",
        "size",
    )

    def __init__(
        self, partition: Partition, records: int, size: int, end_ordinal: int, end_position: bytes
    ) -> None:
        super().__init__()
        self.partition = partition
        self.records = records
        self.size = size
        self.end_ordinal = end_ordinal
        self.end_position = end_position
        self.since_ms = 0
        self.push = 0
        self.more_rows = 0
        self.event_time_us: int | None = None

    def on_end(self) -> None:
        """Let the partition advance its low mark."""
        self.partition.on_end(self)


@dataclass(frozen=True, slots=True)
class ResumePoint:
    """Where this process stopped reading a partition that it may resume under the same term.

    Reading resumes at the low mark, and the source may then send different records than before.
    Ordinals, and thus record IDs, are therefore never reused. Stable offsets belong to the source
    and always denote the same records.

    Attributes:
        replays_from: The first ordinal whose record the source resends under a new ordinal.
        cut_plan: The cuts that the source must repeat. They may not be committed.
        clock: The watermark at the low mark.
        replay_term: The term of the last seek.
    """

    term: int
    next_ordinal: int
    low_ordinal: int
    low_position: bytes
    replays_from: int = 0
    cut_plan: CutPlan = NO_CUTS
    clock: PartitionClock = field(default_factory=PartitionClock, compare=False)
    replay_term: int = 0

    def clock_for(self, assigned: SourcePartition) -> PartitionClock:
        """Return the watermark if reading continues exactly here, under any term.

        Each checkpoint pauses the pipeline and starts a new term. Without its watermark, a quiet
        source would leave complete windows open.
        """
        here = self.replay_term, self.low_ordinal, self.low_position
        there = assigned.replay_term, assigned.next_ordinal, assigned.resume
        return self.clock.resumed() if self.low_position and here == there else PartitionClock()

    def resume(self, assigned: SourcePartition, stable_offsets: bool) -> SourcePartition:
        """Return the assignment, adjusted to resume here if it has the same term."""
        if assigned.term != self.term:
            return assigned
        return replace(
            assigned,
            resume=self.low_position,
            from_start=not self.low_position,
            next_ordinal=self.low_ordinal if stable_offsets else self.next_ordinal,
            cut_plan=self.cut_plan,
        )


class InFlight:
    """Totals over all partitions of a source instance, kept to avoid iterating over them.

    Attributes:
        readings: The unacknowledged batches, oldest first.
        records: The number of records above their partition's low mark.
        bytes: The size of their bodies.
        uncommitted: The number of ordinals that are acknowledged but not committed.
        uncommitted_rows: The number of records and table rows that have those ordinals.
        ends: The number of partitions that were read to their end but not committed as finished.
    """

    __slots__ = ("bytes", "ends", "readings", "records", "uncommitted", "uncommitted_rows")

    def __init__(self) -> None:
        self.readings: dict[Reading, None] = {}
        self.records = 0
        self.bytes = 0
        self.uncommitted = 0
        self.uncommitted_rows = 0
        self.ends = 0

    @property
    def since_ms(self) -> int | None:
        """When the oldest unacknowledged batch was read."""
        return next(iter(self.readings)).since_ms if self.readings else None


class Partition:
    """One source partition that this sidecar owns.

    Args:
        key: The partition's key.
        assigned: Its term and start position from the routing table.
        stable_offsets: Whether records keep their IDs when the owner changes.
        on_ended: Called when a batch ends, with the number of records that the low mark passed.
        custody: The totals of the instance that reads it.
        left_off: Where this process stopped reading it earlier, if it did.
        awaits_marks: It is not committed as finished until this is cleared; see `mark_barrier`.

    Attributes:
        instance: The source instance that reads it.
        position: The position after the last batch read.
        next_ordinal: The first ordinal after the last batch read.
        low_ordinal: The low mark: the first ordinal that may be unacknowledged.
        low_position: The position at the low mark.
        committed_position: The latest position that the routers are known to have; may be empty.
        read_out: Whether the source has reported the partition's end.
        held: The number of records above the low mark.
        dropped: Whether it has another owner, which makes this state irrelevant.
        released: Whether it is ready for another owner; see `release`.
        clock: Its watermark.
        problem: Why it last could not be read.
        opened_ms: When it was last opened.
        cuts: Its cut plan and the tables that wait for it, or None if it has had no tables.
    """

    def __init__(
        self,
        key: PartitionKey,
        assigned: SourcePartition,
        stable_offsets: bool,
        on_ended: Callable[[Partition, Reading, int], None],
        custody: InFlight | None = None,
        *,
        left_off: ResumePoint | None = None,
        awaits_marks: bool = False,
    ) -> None:
        self.committed_position = b"" if assigned.from_start else assigned.resume
        replays_from = assigned.next_ordinal
        resumes = left_off is not None and left_off.term == assigned.term
        if left_off is not None and resumes:
            assigned, replays_from = (
                left_off.resume(assigned, stable_offsets),
                left_off.replays_from,
            )
        self.key = key
        self.instance = InstanceKey(key.pipeline, key.stage, assigned.index)
        self.term = assigned.term
        self.draining = assigned.draining
        self.pushed = assigned.pushed
        self.stable_offsets = stable_offsets
        self.origin = Origin(
            key.pipeline,
            assigned.identity or key.stage,
            key.partition,
            term=assigned.replay_term if stable_offsets else assigned.term,
        )
        self.state = PartitionState.CLOSED
        self.from_start = assigned.from_start
        self.position = self.low_position = assigned.resume
        self.next_ordinal = self.low_ordinal = assigned.next_ordinal
        self.read_out = False
        self.awaits_marks = awaits_marks
        self.held = 0
        self.held_bytes = 0
        self.dropped = False
        self.clock = left_off.clock_for(assigned) if left_off else PartitionClock()
        self._replay_term = assigned.replay_term
        self.failures = 0
        self.problem = ""
        self.opened_ms = 0
        self.committed_ordinal = assigned.next_ordinal
        self._uncommitted_rows = 0
        self._asked_rows = 0  # Those of them that the latest `commit` covers.
        self.committed_end = False
        self.released = False
        plan = assigned.cut_plan
        self.cuts = Cuts(plan, committed=not resumes) if plan.horizon else None
        self._marks = MarkBuilder(
            self.origin, assigned.next_ordinal, None if stable_offsets else replays_from
        )
        self._on_ended = on_ended
        self._custody = custody or InFlight()
        self._readings: deque[Reading] = deque()

    @property
    def empty(self) -> bool:
        """Whether all records read are acknowledged."""
        return not self._readings

    @property
    def reading(self) -> bool:
        """Whether it was requested from the source and has not been revoked."""
        return self.state is PartitionState.READING

    @property
    def uncommitted(self) -> int:
        """The number of ordinals that are acknowledged but not committed."""
        return self.low_ordinal - self.committed_ordinal

    @property
    def due(self) -> bool:
        """Whether there is anything to commit."""
        return not self.dropped and (
            self.low_ordinal > self.committed_ordinal
            or (self._is_finished and not self.committed_end)
            or self.plan_due
        )

    @property
    def plan_due(self) -> bool:
        """Whether the cut plan must be committed without delay."""
        cuts = self.cuts
        if cuts is None or not (cuts.held or self.reading):
            return False
        return cuts.due(self.low_ordinal)

    @property
    def is_committed_to_end(self) -> bool:
        """Whether it is fully read and committed, except for being marked as finished."""
        return self.read_out and self.empty and self.uncommitted <= 0

    @property
    def _is_finished(self) -> bool:
        return self.read_out and self.empty and not self.awaits_marks

    def release(self) -> bool:
        """Return whether the partition has just become ready for another owner.

        It is ready once it is draining, is no longer being read, and all records read are
        acknowledged and committed.
        """
        before, self.released = (
            self.released,
            (
                self.draining
                and not self.pushed
                and self.empty
                and not self.due
                and self.state not in (PartitionState.READING, PartitionState.REVOKING)
            ),
        )
        return self.released and not before

    def read(self, records: int, size: int, end_ordinal: int, position: bytes) -> Reading:
        """Start tracking a batch that was read."""
        reading = Reading(self, records, size, end_ordinal, position)
        self._readings.append(reading)
        self.held += records
        self.held_bytes += size
        custody = self._custody
        custody.readings[reading] = None
        custody.records += records
        custody.bytes += size
        self.next_ordinal = end_ordinal
        self.position = position
        self.from_start = False
        self.failures = 0
        return reading

    def advance(self, next_offset: int | None, position: bytes, now_ms: int) -> None:
        """Track a position without records as an empty batch, which queues behind earlier ones.

        Without stable offsets it takes an ordinal, because only a higher ordinal is committed.
        Such positions need no credit, so consecutive ones that wait share one entry.
        """
        last = self._readings[-1] if self._readings else None
        if last is not None and not last.records:
            if next_offset is not None:
                last.end_ordinal = self.next_ordinal = next_offset
            last.end_position = self.position = position
            return
        end = self.next_ordinal + 1 if next_offset is None else next_offset
        reading = self.read(0, 0, end, position)
        reading.since_ms = now_ms
        reading.release()

    def read_to_end(self) -> None:
        """Note that the source has reported the partition's end."""
        self.state = PartitionState.FINISHED
        self._custody.ends += not self.read_out
        self.read_out = True

    def fail(self, problem: str) -> None:
        """Note that the source cannot read the partition."""
        self.state = PartitionState.FAILED
        self.failures += 1
        self.problem = problem

    def on_end(self, reading: Reading) -> None:
        """Advance the low mark over all consecutive acknowledged batches."""
        readings, custody = self._readings, self._custody
        held, held_bytes, low_ordinal = self.held, self.held_bytes, self.low_ordinal
        rows = 0
        while readings and readings[0].ended:
            passed = readings.popleft()
            rows += passed.records + passed.more_rows
            self._marks.acknowledged(self.low_ordinal, passed.end_ordinal, passed)
            self.low_ordinal = passed.end_ordinal
            self.low_position = passed.end_position
            if passed.records:  # A partition that only advances its position is still idle.
                self.clock.ended(passed.event_time_us)
            self.held -= passed.records
            self.held_bytes -= passed.size
        if not self.dropped:
            del custody.readings[reading]
            custody.records -= held - self.held
            custody.bytes -= held_bytes - self.held_bytes
            custody.uncommitted += self.low_ordinal - low_ordinal
            custody.uncommitted_rows += rows
            self._uncommitted_rows += rows
        self._on_ended(self, reading, held - self.held)

    @property
    def open_pushes(self) -> list[int]:
        """The numbers of the unacknowledged pushed batches."""
        return [reading.push for reading in self._readings if reading.push and not reading.ended]

    def commit(self) -> PositionCommit:
        """Return the position that can be committed now."""
        finished = self._is_finished
        self._asked_rows = self._uncommitted_rows
        plan = NO_CUTS if self.cuts is None else self.cuts.to_commit(self.low_ordinal)
        return PositionCommit(
            self.key, self.term, self.low_ordinal, self.low_position, finished, plan
        )

    def committed(self, commit: PositionCommit) -> None:
        """Note that the routers have accepted a commit."""
        self.committed_position = commit.position
        self._marks.committed = max(self._marks.committed, commit.ordinal)
        if commit.ordinal > self.committed_ordinal:
            self._custody.uncommitted -= commit.ordinal - self.committed_ordinal
            self.committed_ordinal = commit.ordinal
            self._custody.uncommitted_rows -= self._asked_rows
            self._uncommitted_rows -= self._asked_rows
            self._asked_rows = 0
        if self.cuts is not None:
            self.cuts.committed(commit.cut_plan, commit.ordinal)
        if commit.finished and not self.committed_end:
            self._custody.ends -= 1
            self.committed_end = True

    def commit_mark(self, *, stops: bool = False) -> CommitMark:
        """Return the commit mark for transactional services. `stops` marks a stopping reader."""
        is_done = self.empty and not self.due and (stops or self.draining or self.read_out)
        mark = self._marks.mark(is_last=is_done)
        if self.cuts is None:
            return mark
        return mark._replace(cuts=self.cuts.marked(self.committed_ordinal))

    def left_off(self) -> ResumePoint:
        """Return the point at which to resume under the same term."""
        replays_from = self._marks.replays_from
        if replays_from is None or self.low_ordinal > self._marks.first_offset:
            replays_from = self.low_ordinal
        low, end = self.low_ordinal, self.next_ordinal
        plan = NO_CUTS if self.cuts is None else self.cuts.inheritance(low, end)
        clock = self.clock.resumed()
        return ResumePoint(
            self.term, end, low, self.low_position, replays_from, plan, clock, self._replay_term
        )

    def drop(self) -> int:
        """Abandon the partition to another owner, and return how many records it held."""
        self.dropped = True
        custody = self._custody
        for reading in self._readings:
            reading.abandoned = True
            custody.readings.pop(reading, None)
        custody.records -= self.held
        custody.bytes -= self.held_bytes
        custody.uncommitted -= self.uncommitted
        custody.uncommitted_rows -= self._uncommitted_rows
        custody.ends -= self.read_out and not self.committed_end
        held, self.held = self.held, 0
        return held
