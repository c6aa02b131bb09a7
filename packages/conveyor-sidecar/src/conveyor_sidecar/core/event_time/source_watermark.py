"""Tracks the watermarks of one source instance's partitions.

A source may have thousands of partitions of which only a few have records. A round therefore
updates only partitions that had records read or acknowledged, that started or stopped reading, or
that have been quiet long enough to become idle. The others keep their last watermark.

While the source has no credit, no partition counts as quiet, because no record could arrive.
"""

from __future__ import annotations

from dataclasses import replace

from conveyor_sidecar.core.event_time.watermark import Flow, Inputs, earliest
from conveyor_sidecar.core.source.partition import Partition, PartitionState
from conveyor_sidecar.core.table import WatermarkPolicy

_SILENT_STEPS = 6
"""How often in one idle timeout the time that silence implies is updated."""
_STALL_MS = 1_000
"""A gap between rounds of half an idle timeout plus this means that the process was frozen.

Records may have waited unread, so that time is not silence.
"""


class SourceWatermark:
    """The partitions of one source instance, as the inputs of its watermark.

    Attributes:
        changed: The partitions that the next round updates.
        silent_due_ms: When `silent_us` next changes without an event.
    """

    def __init__(self) -> None:
        self.changed: dict[Partition, None] = {}
        self._quiet: dict[Partition, None] = {}  # Ordered by when they became quiet.
        self._idle: dict[Partition, None] = {}
        self._blocked = True
        self._able_since_ms = 0
        self._looked_ms = self._awake_since_ms = 0
        self._silent_us: int | None = None
        self.silent_due_ms = 0

    def look(self, inputs: Inputs, policy: WatermarkPolicy, now_ms: int, blocked: bool) -> None:
        """Update the instance's inputs from the partitions that have changed.

        Args:
            inputs: The instance's inputs.
            policy: The source's watermark policy.
            now_ms: The time on the engine's clock.
            blocked: Whether the source has no credit.
        """
        if now_ms - self._looked_ms > policy.idle_ms // 2 + _STALL_MS:
            self._awake_since_ms = now_ms
        self._looked_ms = now_ms
        if blocked or self._blocked:
            self._able_since_ms = now_ms
        self._blocked = blocked
        if blocked:
            self.changed.update(self._idle)
        changed, self.changed = self.changed, {}
        for partition in changed:
            self._ask(partition, inputs, policy, now_ms)
        idle: list[Partition] = []
        for partition in self._quiet:
            if partition.clock.quiet_ms(now_ms, self._able_since_ms) < policy.idle_ms:
                break
            idle.append(partition)
        for partition in idle:
            self._ask(partition, inputs, policy, now_ms)

    def silent_us(self, policy: WatermarkPolicy, now_ms: int) -> int | None:
        """Return the `Watermark.silent_us` of an instance whose partitions are all idle."""
        if now_ms >= self.silent_due_ms:
            self.silent_due_ms = now_ms + max(policy.idle_ms // _SILENT_STEPS, 1)
            since_ms = max(self._able_since_ms, self._awake_since_ms)
            clocks = [partition.clock for partition in self._idle]
            self._silent_us = earliest(
                [one.silent_us(policy, one.quiet_ms(now_ms, since_ms)) for one in clocks]
            )
        return self._silent_us

    def quiet_ms(self, partition: Partition, now_ms: int) -> int:
        """Return how long a partition has had no record while it could have sent one."""
        return 0 if self._blocked else partition.clock.quiet_ms(now_ms, self._able_since_ms)

    def _ask(
        self, partition: Partition, inputs: Inputs, policy: WatermarkPolicy, now_ms: int
    ) -> None:
        clock, since_ms = partition.clock, partition.clock.quiet_since_ms
        self._idle.pop(partition, None)
        self.silent_due_ms = 0
        busy = not (partition.reading and partition.empty)
        found = clock.look(policy, now_ms, busy, self._able_since_ms)
        if busy or partition.dropped or found.flow is Flow.IDLE:
            self._quiet.pop(partition, None)
        elif clock.quiet_since_ms != since_ms or partition not in self._quiet:
            self._quiet.pop(partition, None)
            self._quiet[partition] = None
        if partition.dropped:
            return
        if found.flow is Flow.IDLE:
            self._idle[partition] = None
        if partition.state is PartitionState.FINISHED and partition.empty:
            found = replace(found, flow=Flow.FINISHED)
        inputs.hear(partition.key.partition, found)
