"""A source partition: what was read of it, what has ended, and what is committed (R2).

Batches are in custody in the order in which they were read. The low mark is the end of the last
batch before which nothing is open; it is the only thing that is ever committed, under the
partition's term, and a refusal means that the partition has another owner. Everything below the
low mark is stable: sinks may forget it.

Ordinals number the records of a partition in the order in which they were read, by this sidecar
and its predecessors; with stable offsets the source's own offsets take their place. Either only
ever grows, so that the routers can tell an older commit from a newer one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import Enum

from conveyor_sdk.carrier.lineage import Origin
from conveyor_sdk.carrier.progress import CommitMark
from conveyor_sidecar.core.effects import PositionCommit
from conveyor_sidecar.core.event_time.watermark import PartitionClock
from conveyor_sidecar.core.lanes.ack_tracking import PendingAck
from conveyor_sidecar.core.source.commit_marks import MarkBuilder
from conveyor_sidecar.core.table import InstanceKey, PartitionKey, SourcePartition


class PartitionState(Enum):
    """Where a partition stands with its source."""

    CLOSED = "closed"  # not asked for on the present stream
    READING = "reading"  # asked for
    REVOKING = "revoking"  # told to stop, and the answer is awaited
    FINISHED = "finished"  # bounded, and read to its end
    FAILED = "failed"  # the source cannot read it; it is asked again later


class Reading(PendingAck):
    """A batch read from a source, until everything in it has ended.

    Attributes:
        partition: Where it was read.
        records: How many records, named ones included.
        size: Bytes of their bodies.
        end_ordinal: First ordinal after the batch.
        end_position: Where reading resumes after the batch.
        since_ms: When it was read.
        push: Number of the batch, where it was pushed.
        event_time_us: Of its last record.
    """

    __slots__ = (
        "end_ordinal",
        "end_position",
        "event_time_us",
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
        self.event_time_us: int | None = None

    def on_end(self) -> None:
        """The partition's low mark may move."""
        self.partition.on_end(self)


@dataclass(frozen=True, slots=True)
class ResumePoint:
    """Where this process left off a partition that it may read again under the same term.

    Another reading under the same term begins at the low mark, and it may meet other records than
    the first did; so ordinals, and with them identities, are never given twice. Stable offsets are
    the source's own and name the same records again.

    Attributes:
        replays_from: The first ordinal whose record the source sends again under a new one.
    """

    term: int
    next_ordinal: int
    low_ordinal: int
    low_position: bytes
    replays_from: int = 0

    def resume(self, assigned: SourcePartition, stable_offsets: bool) -> SourcePartition:
        """Return the assignment, resuming here if it is of the same term."""
        if assigned.term != self.term:
            return assigned
        return replace(
            assigned,
            resume=self.low_position,
            from_start=not self.low_position,
            next_ordinal=self.low_ordinal if stable_offsets else self.next_ordinal,
        )


class InFlight:
    """What was read of all partitions of one source instance together, so that nobody has to ask
    each of them.

    Attributes:
        readings: Batches that have not ended, the oldest first.
        records: Those that have not passed a low mark.
        bytes: Of their bodies.
        uncommitted: Ordinals that have ended and are not committed.
        ends: Partitions that were read to their end, which is not committed.
    """

    __slots__ = ("bytes", "ends", "readings", "records", "uncommitted")

    def __init__(self) -> None:
        self.readings: dict[Reading, None] = {}
        self.records = 0
        self.bytes = 0
        self.uncommitted = 0
        self.ends = 0

    @property
    def since_ms(self) -> int | None:
        """When the oldest batch was read that has not ended."""
        return next(iter(self.readings)).since_ms if self.readings else None


class Partition:
    """One source partition that this sidecar owns.

    Args:
        key: Its name.
        assigned: What the table says: term, where to begin.
        stable_offsets: Records keep their identity when the owner changes.
        on_ended: Called when a batch has ended, with the records that the low mark passed.
        custody: Of the instance that reads it.
        left_off: Where this process stopped reading it before, if it did.
        awaits_marks: Its end is not committed until this is cleared; see `mark_barrier`.

    Attributes:
        instance: Which instance of the source reads it.
        position: Where reading resumes after what was read.
        next_ordinal: First ordinal after what was read.
        low_ordinal: First ordinal that may not have ended.
        low_position: Where reading would resume there.
        read_out: The source has said that nothing follows.
        held: Records that have not passed the low mark.
        dropped: Another owner has it: nothing here matters any more.
        released: Another owner may have it; see `release`.
        clock: Its watermark.
        problem: Why it could not be read the last time.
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
        replays_from = assigned.next_ordinal
        if left_off is not None and left_off.term == assigned.term:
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
        self.clock = PartitionClock()
        self.failures = 0
        self.problem = ""
        self.committed_ordinal = assigned.next_ordinal
        self.committed_end = False
        self.released = False
        self._marks = MarkBuilder(
            self.origin, assigned.next_ordinal, None if stable_offsets else replays_from
        )
        self._on_ended = on_ended
        self._custody = custody or InFlight()
        self._readings: deque[Reading] = deque()

    @property
    def empty(self) -> bool:
        """Everything read has ended."""
        return not self._readings

    @property
    def reading(self) -> bool:
        """The source was asked for it, and was not told to stop."""
        return self.state is PartitionState.READING

    @property
    def uncommitted(self) -> int:
        """Ordinals that have ended and are not committed."""
        return self.low_ordinal - self.committed_ordinal

    @property
    def due(self) -> bool:
        """Something is to be committed."""
        return not self.dropped and (
            self.low_ordinal > self.committed_ordinal
            or (self._is_finished and not self.committed_end)
        )

    @property
    def is_committed_to_end(self) -> bool:
        """It is read to its end, and only the commit that says so is missing."""
        return self.read_out and self.empty and self.uncommitted <= 0

    @property
    def _is_finished(self) -> bool:
        return self.read_out and self.empty and not self.awaits_marks

    def release(self) -> bool:
        """Whether it has just become free for another owner: told to drain, read no more, and all
        that was read has ended and is committed.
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
        """Take a batch into custody."""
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

    def read_to_end(self) -> None:
        """The source has said that nothing follows."""
        self.state = PartitionState.FINISHED
        self._custody.ends += not self.read_out
        self.read_out = True

    def fail(self, problem: str) -> None:
        """The source cannot read it."""
        self.state = PartitionState.FAILED
        self.failures += 1
        self.problem = problem

    def on_end(self, reading: Reading) -> None:
        """A batch has ended: move the low mark over all that have ended in a row."""
        readings, custody = self._readings, self._custody
        held, held_bytes, low_ordinal = self.held, self.held_bytes, self.low_ordinal
        while readings and readings[0].ended:
            passed = readings.popleft()
            self._marks.acknowledged(self.low_ordinal, passed.end_ordinal, passed)
            self.low_ordinal = passed.end_ordinal
            self.low_position = passed.end_position
            self.clock.ended(passed.event_time_us)
            self.held -= passed.records
            self.held_bytes -= passed.size
        if not self.dropped:
            del custody.readings[reading]
            custody.records -= held - self.held
            custody.bytes -= held_bytes - self.held_bytes
            custody.uncommitted += self.low_ordinal - low_ordinal
        self._on_ended(self, reading, held - self.held)

    @property
    def open_pushes(self) -> list[int]:
        """Numbers of the pushed batches that have not ended."""
        return [reading.push for reading in self._readings if reading.push and not reading.ended]

    def commit(self) -> PositionCommit:
        """What may be committed now."""
        finished = self._is_finished
        return PositionCommit(self.key, self.term, self.low_ordinal, self.low_position, finished)

    def committed(self, commit: PositionCommit) -> None:
        """A commit of this owner was taken."""
        self._marks.committed = max(self._marks.committed, commit.ordinal)
        if commit.ordinal > self.committed_ordinal:
            self._custody.uncommitted -= commit.ordinal - self.committed_ordinal
            self.committed_ordinal = commit.ordinal
        if commit.finished and not self.committed_end:
            self._custody.ends -= 1
            self.committed_end = True

    def commit_mark(self, *, stops: bool = False) -> CommitMark:
        """Return what is committed, for transactional services; `stops`: the reader is stopping."""
        is_done = self.empty and not self.due and (stops or self.draining or self.read_out)
        return self._marks.mark(is_last=is_done)

    def left_off(self) -> ResumePoint:
        """Where another reading under the same term goes on."""
        replays_from = self._marks.replays_from
        if replays_from is None or self.low_ordinal > self._marks.first_offset:
            replays_from = self.low_ordinal
        return ResumePoint(
            self.term, self.next_ordinal, self.low_ordinal, self.low_position, replays_from
        )

    def drop(self) -> int:
        """Another owner has it, or will: forget it; return the records that were held."""
        self.dropped = True
        custody = self._custody
        for reading in self._readings:
            reading.abandoned = True
            custody.readings.pop(reading, None)
        custody.records -= self.held
        custody.bytes -= self.held_bytes
        custody.uncommitted -= self.uncommitted
        custody.ends -= self.read_out and not self.committed_end
        held, self.held = self.held, 0
        return held
