"""Ticks: calls that let a windowed instance emit results while no records arrive.

Every call carries the watermark, but records advance it only once they are acknowledged, so the
last calls of a burst never see it pass their own windows. A tick follows when the instance has had
no call for `tick_delay_ms`, and so never under steady load. It carries the watermark that the next
record would have carried, and therefore makes no record late.

Outputs are exactly once only if their input is redelivered with the same record ID after a crash.
The routers therefore assign the instance a *tick partition*, whose position is committed like a
source's. A tick's offset is the committed position, so only one tick can be uncommitted, and each
new owner begins by repeating it. Until then the instance holds back its consumers' watermark and
its own end of input, because the service may have stored outputs that were never delivered.

A tick moves the position to the watermark's millisecond. A position that was lost, as in a restore,
therefore catches up at once with the offsets that the services have already seen.
"""

from __future__ import annotations

from typing import Protocol

from conveyor_sdk.carrier.end_of_input import TICK_PARTITION, tick
from conveyor_sdk.carrier.frame import from_records, write_u32
from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.events import ServiceUp
from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame
from conveyor_sidecar.core.source.commits import Commits
from conveyor_sidecar.core.source.partition import InFlight, Partition, Reading
from conveyor_sidecar.core.stage.end_of_input import EndOwner
from conveyor_sidecar.core.table import PartitionKey, Pipeline
from conveyor_sidecar.core.timers import Timer

_OFFSET_BYTES = 8
_MANY_ROWS = 100
"""A tick with this many outputs may have left a backlog, so it skips the commit interval."""


class TickOwner(EndOwner, Protocol):
    """The instance that gets the ticks (`runner.Runner`)."""

    service: ServiceUp | None


class Ticks:
    """Sends the ticks of one instance.

    Attributes:
        custody: The totals of the ticks that are not yet committed.
    """

    def __init__(self, context: EngineContext, commits: Commits, owner: TickOwner) -> None:
        self.custody = InFlight()
        self._context, self._commits, self._owner = context, commits, owner
        self._partitions: dict[str, Partition] = {}
        self._fenced: dict[str, int] = {}
        self._owed: set[Partition] = set()
        """The partitions that are new here, or whose last tick produced outputs."""
        self._inherited: set[Partition] = set()
        """The partitions whose first tick, which may repeat an earlier owner's, is not yet sent."""
        self._watermark_us: int | None = None
        self._ticked_us: int | None = None
        """The watermark of the last tick, or None if results may be waiting regardless."""
        self._has_backlog = False
        self._is_early = False
        """Whether no tick has waited for `tick_delay_ms` since a partition was assigned."""
        self._quiet_since_ms: int | None = None
        self._timer: Timer | None = None

    @property
    def are_known(self) -> bool:
        """Whether `custody` has every tick whose outputs may be undelivered."""
        return not self._inherited

    @property
    def may_overtake(self) -> bool:
        """Whether a tick in flight may be ahead of redelivered records that have stored outputs."""
        return self._is_early and bool(self.custody.readings)

    @property
    def are_delivered(self) -> bool:
        """Whether the outputs of all ticks are acknowledged, including those of earlier owners."""
        return not (self._owed or self.custody.readings)

    @property
    def uncommitted(self) -> int:
        """The number of acknowledged ticks that are not known to be committed."""
        return sum([one.uncommitted > 0 for one in self._partitions.values()])

    @property
    def advances_when_idle(self) -> bool:
        """Whether the instance's watermark follows the silence of its sources."""
        service = self._owner.service
        return bool(self._partitions) and service is not None and service.advances_when_idle

    def update(self, pipeline: Pipeline) -> None:
        """Match the tick partitions to the routing table."""
        owner = self._owner
        mine = pipeline.partitions_of(owner.key)
        for name, partition in list(self._partitions.items()):
            if name not in mine or mine[name].term > partition.term:
                self._drop(partition)
        for name, assigned in mine.items():
            if name in self._partitions:
                self._partitions[name].draining = assigned.draining
            elif name.startswith(TICK_PARTITION) and assigned.term > self._fenced.get(name, -1):
                key = PartitionKey(owner.key.pipeline, owner.key.stage, name)
                partition = Partition(key, assigned, True, self._ended, self.custody)
                self._partitions[name] = partition
                self._owed.add(partition)
                self._inherited.add(partition)
                owner.take_commit_mark(partition.commit_mark())

    def advance(self, watermark_us: int | None) -> None:
        """Note the instance's watermark."""
        if self._partitions and watermark_us not in (None, self._watermark_us):
            if self._watermark_us is None:  # Until now, producers may not have been connected.
                self._quiet_since_ms = None
            self._watermark_us = watermark_us
            self._context.touch(self._owner)

    def settle(self, *, is_busy: bool, is_ending: bool) -> None:
        """Send the ticks that are due.

        Args:
            is_busy: Whether records are queued or in a call.
            is_ending: Whether the input is exhausted. The watermark then causes no further tick.
        """
        service = self._owner.service
        if not self._partitions or service is None:
            return
        if is_busy:
            self._quiet_since_ms = None
        elif self._quiet_since_ms is None:
            self._quiet_since_ms = self._context.now_ms
        if not service.takes_ticks:
            self._owed.clear()
            self._inherited.clear()
        elif not (self._context.reads_no_more or self._owner.leaves):
            for partition in self._partitions.values():
                is_open = not (is_ending or partition.draining)
                is_due = partition in self._owed or (is_open and self._is_wanted())
                if is_due and partition.empty and partition.uncommitted <= 0:
                    self._send(partition)

    def gave(self, tracked: TrackedFrame, rows: int) -> None:
        """Note that these records produced outputs, of which more may not have fitted."""
        self._ticked_us = None
        if self.custody.readings:
            for ack in tracked.acks:
                if isinstance(ack, Reading) and ack in self.custody.readings:
                    self._owed.add(ack.partition)
                    self._has_backlog = rows >= _MANY_ROWS

    def fence(self, partition: Partition) -> None:
        """Drop a partition whose commit was rejected, until it is assigned a newer term."""
        name = partition.key.partition
        if self._partitions.get(name) is partition:
            self._fenced[name] = partition.term
            self._drop(partition)

    def close(self) -> None:
        """Drop all partitions, because the instance is gone."""
        if self._timer is not None:
            self._timer.cancel()
        for partition in list(self._partitions.values()):
            self._drop(partition)

    def _is_wanted(self) -> bool:
        """Return whether the watermark needs a tick now, and set a timer if it needs one later."""
        if self._watermark_us == self._ticked_us or self._quiet_since_ms is None:
            return False
        due_ms = self._quiet_since_ms + self._context.options.tick_delay_ms
        if due_ms > self._context.now_ms and self._timer is None:
            self._timer = self._context.timers.at(due_ms, self._wake)
        return due_ms <= self._context.now_ms

    def _wake(self) -> None:
        self._timer = None
        self._context.touch(self._owner)

    def _send(self, partition: Partition) -> None:
        self._is_early = partition in (self._owed if self._is_early else self._inherited)
        self._owed.discard(partition)
        # An early tick may only return stored outputs, and its report of progress is ignored.
        self._ticked_us = None if self._is_early else self._watermark_us
        self._inherited.discard(partition)
        self._quiet_since_ms, self._has_backlog = None, False
        self._context.counters(self._owner.key).ticks += 1
        offset, watermark_us = partition.next_ordinal, self._context.watermarks.get(self._owner.key)
        body, end = tick(watermark_us), max(offset + 1, (watermark_us or 0) // 1_000)
        reading = partition.read(1, len(body), end, end.to_bytes(_OFFSET_BYTES, "big"))
        reading.since_ms = self._context.now_ms
        frame = from_records(body, write_u32([len(body)]), partition.origin, [offset])
        self._owner.take(frame, reading)

    def _ended(self, partition: Partition, reading: Reading, passed: int) -> None:
        if not partition.dropped:
            self._owner.out_edges.raise_stable(partition.origin, partition.low_ordinal)
            self._commits.add(partition, is_urgent=self._has_backlog)
            self._context.touch(self._owner)

    def _drop(self, partition: Partition) -> None:
        del self._partitions[partition.key.partition]
        self._owed.discard(partition)
        self._inherited.discard(partition)
        partition.drop()
