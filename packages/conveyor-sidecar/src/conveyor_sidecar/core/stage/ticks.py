"""Ticks: calls that let a windowed instance emit results while no records arrive.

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

_OFFSET_BYTES = 8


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
        self._wanted_us: int | None = None
        self._ticked_us: int | None = None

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
                owner.take_commit_mark(partition.commit_mark())

    def idle_at(self, watermark_us: int | None) -> None:
        """Note that no records are arriving, so only a tick can deliver this watermark."""
        if self._partitions and watermark_us not in (None, self._wanted_us):
            self._wanted_us = watermark_us
            self._context.touch(self._owner)

    def settle(self, *, is_ending: bool) -> None:
        """Send the ticks that are due. At the end of input, only those that are owed."""
        service = self._owner.service
        if not self._partitions or service is None:
            return
        if not service.takes_ticks:
            self._owed.clear()
        elif not (self._context.reads_no_more or self._owner.leaves):
            for partition in self._partitions.values():
                is_wanted = self._wanted_us != self._ticked_us and not partition.draining
                is_due = partition in self._owed or (is_wanted and not is_ending)
                if is_due and partition.empty and partition.uncommitted <= 0:
                    self._send(partition)

    def gave(self, tracked: TrackedFrame) -> None:
        """Note that these records produced outputs. More may wait after those of a tick."""
        if self.custody.readings:
            for ack in tracked.acks:
                if isinstance(ack, Reading) and ack in self.custody.readings:
                    self._owed.add(ack.partition)

    def fence(self, partition: Partition) -> None:
        """Drop a partition whose commit was rejected, until it is assigned a newer term."""
        name = partition.key.partition
        if self._partitions.get(name) is partition:
            self._fenced[name] = partition.term
            self._drop(partition)

    def close(self) -> None:
        """Drop all partitions, because the instance is gone."""
        for partition in list(self._partitions.values()):
            self._drop(partition)

    def _send(self, partition: Partition) -> None:
        self._owed.discard(partition)
        self._ticked_us = self._wanted_us
        offset, watermark_us = partition.next_ordinal, self._context.watermarks.get(self._owner.key)
        body, end = tick(watermark_us), max(offset + 1, (watermark_us or 0) // 1_000)
        reading = partition.read(1, len(body), end, end.to_bytes(_OFFSET_BYTES, "big"))
        reading.since_ms = self._context.now_ms
        frame = from_records(body, write_u32([len(body)]), partition.origin, [offset])
        self._owner.take(frame, reading)

    def _ended(self, partition: Partition, reading: Reading, passed: int) -> None:
        if not partition.dropped:
            self._owner.out_edges.raise_stable(partition.origin, partition.low_ordinal)
            self._commits.add(partition)
            self._context.touch(self._owner)

    def _drop(self, partition: Partition) -> None:
        del self._partitions[partition.key.partition]
        self._owed.discard(partition)
        partition.drop()
