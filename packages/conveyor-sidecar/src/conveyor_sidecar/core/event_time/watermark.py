"""Watermarks: the event time up to which all records are acknowledged.

A watermark of 12:00 means that no record from before 12:00 is in flight and none is expected.
Watermarks start at the source: a record advances its partition's watermark only once it and all
records derived from it are acknowledged, as R2 requires of positions. A record that is being
processed, retried or spilled therefore holds back the watermarks of all stages, wherever it is and
whatever fails. Watermark messages need no ordering relative to records: the next one replaces a
lost one, and a late one is merely conservative.

Rules:

- A partition's watermark is its latest event time minus the allowed out-of-orderness.
- An instance's watermark is the minimum over its inputs, but it never decreases.
- An *idle* input is not waited for. When it becomes active again, the instance keeps the watermark
  it has reached, and older records from that input are late.
- A *finished* input is not waited for either, and sends no further records.
- An input that has not reported a watermark is waited for.
- If no input is active, the maximum applies, so the order in which they went idle or finished does
  not matter.

Idle inputs also report how far their *silence* implies that event time has advanced. A partition
that was live continues from its watermark at the pace of the clock. Only the source's sidecar
advances that time, so it stops if that sidecar is unreachable. Only services that ask for it get it
as their watermark.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable
from dataclasses import dataclass, field
from enum import Enum

from conveyor_sdk.carrier.end_of_input import HIGHEST_WATERMARK_US
from conveyor_sidecar.core.table import WatermarkPolicy


class Flow(Enum):
    """Whether an input is producing records."""

    ACTIVE = "active"
    IDLE = "idle"
    FINISHED = "finished"


@dataclass(frozen=True, slots=True)
class Watermark:
    """The event-time progress of a partition or an instance.

    Attributes:
        time_us: All records before this time, in Unix microseconds, are acknowledged. None if
            unknown.
        flow: Whether consumers must wait for it.
        silent_us: If it is idle, the time that its silence implies. None if it implies nothing, and
            `HIGHEST_WATERMARK_US` if it has had no record and so sets no limit.
    """

    time_us: int | None = None
    flow: Flow = Flow.ACTIVE
    silent_us: int | None = field(default=None, compare=False)


UNKNOWN = Watermark()
"""The watermark of an input that has not reported one."""

_NEVER_US = -(2**63)
"""Earlier than every event time; stands in for an unknown watermark."""


class PartitionClock:
    """The watermark of one source partition.

    Attributes:
        quiet_since_ms: Since when it has had no record while it could have sent one. None if a
            record is in flight, or was at the last check.
        read_us: When its last batch was read, in Unix microseconds.
    """

    __slots__ = ("_latest_us", "quiet_since_ms", "read_us")

    def __init__(self) -> None:
        self._latest_us: int | None = None
        self.quiet_since_ms: int | None = None
        self.read_us: int | None = None

    def resumed(self) -> PartitionClock:
        """Return a copy for use after a pause, which does not count as silence."""
        clock = PartitionClock()
        clock._latest_us, clock.read_us = self._latest_us, self.read_us
        return clock

    def ended(self, event_time_us: int | None) -> None:
        """Note that all records up to one with this event time are acknowledged."""
        self.quiet_since_ms = None
        if event_time_us is not None:
            latest_us = self._latest_us
            self._latest_us = event_time_us if latest_us is None else max(event_time_us, latest_us)

    def look(
        self, policy: WatermarkPolicy, now_ms: int, busy: bool, able_since_ms: int = 0
    ) -> Watermark:
        """Return the current watermark.

        Args:
            policy: The source's watermark policy.
            now_ms: The time on the engine's clock.
            busy: Whether records are in flight, or the partition is unable to send any.
            able_since_ms: The time before which it could not send records.
        """
        if busy:
            self.quiet_since_ms = None
        elif self.quiet_since_ms is None:
            self.quiet_since_ms = now_ms
        idle = self.quiet_ms(now_ms, able_since_ms) >= policy.idle_ms
        latest_us = self._latest_us
        return Watermark(
            None if latest_us is None else latest_us - 1_000 * policy.disorder_ms,
            Flow.IDLE if idle else Flow.ACTIVE,
        )

    def silent_us(self, policy: WatermarkPolicy, quiet_ms: int) -> int | None:
        """Return the `Watermark.silent_us` of an idle partition.

        A partition whose newest record was already old when it was read is replaying history. Its
        silence says nothing about the event time of its next record.
        """
        if self._latest_us is None:
            return HIGHEST_WATERMARK_US
        margin_us = 1_000 * (policy.idle_ms + policy.disorder_ms)
        if self.read_us is None or self.read_us - self._latest_us > margin_us:
            return None
        return self._latest_us + 1_000 * quiet_ms - margin_us

    def quiet_ms(self, now_ms: int, able_since_ms: int = 0) -> int:
        """Return how long it has had no record while it could have sent one."""
        since_ms = self.quiet_since_ms
        return 0 if since_ms is None else now_ms - max(since_ms, able_since_ms)


class Inputs:
    """Combines the watermarks of an instance's inputs.

    Attributes:
        watermark: The instance's watermark, which never decreases.
        present: The current combination of the inputs, which is sent to consumers. It decreases
            when an input joins that is further behind. Each consumer then holds at its own
            watermark until the new input catches up.
    """

    def __init__(self) -> None:
        self.watermark = UNKNOWN
        self.present = UNKNOWN
        self._said: dict[Hashable, Watermark] = {}
        self._active: dict[Hashable, int] = {}
        self._leaving: dict[Hashable, int] = {}
        self._changed = True

    @property
    def leaving(self) -> bool:
        """Whether any removed input is still in its grace period."""
        return bool(self._leaving)

    def expect(self, names: Collection[Hashable], now_ms: int = 0, grace_ms: int = 0) -> None:
        """Set the expected inputs. New ones start with an unknown watermark.

        Removed inputs still count for `grace_ms`, because their new owner may not have reported
        them yet.
        """
        for name in names:
            self._leaving.pop(name, None)
            if name not in self._said:
                self.hear(name, UNKNOWN)
        for name in [name for name in self._said if name not in names]:
            self._leaving.setdefault(name, now_ms + grace_ms)
        self.give_up(now_ms)

    def give_up(self, now_ms: int) -> None:
        """Drop the removed inputs whose grace period has expired."""
        for name in [name for name, until_ms in self._leaving.items() if until_ms <= now_ms]:
            del self._said[name], self._leaving[name]
            self._active.pop(name, None)
            self._changed = True

    def hear(self, name: Hashable, said: Watermark) -> None:
        """Record an input's watermark."""
        self._said[name] = said
        self._changed = True
        if said.flow is Flow.ACTIVE:
            self._active[name] = _NEVER_US if said.time_us is None else said.time_us
        else:
            self._active.pop(name, None)

    def advance(self) -> Watermark:
        """Recompute and return the instance's watermark."""
        if not self._changed:
            return self.watermark
        self._changed = False
        if self._active:
            time_us = min(self._active.values())
            self.present = Watermark(None if time_us == _NEVER_US else time_us, Flow.ACTIVE)
        else:
            said = self._said.values()
            known = [one.time_us for one in said if one.time_us is not None]
            finished = said and all(one.flow is Flow.FINISHED for one in said)
            flow = Flow.FINISHED if finished else Flow.IDLE
            self.present = Watermark(max(known, default=None), flow)
        times = [self.watermark.time_us, self.present.time_us]
        latest_us = max([time_us for time_us in times if time_us is not None], default=None)
        self.watermark = Watermark(latest_us, self.present.flow)
        return self.watermark

    @property
    def silent_us(self) -> int | None:
        """The `Watermark.silent_us` of all unfinished inputs together."""
        said = self._said.values()
        return earliest([one.silent_us for one in said if one.flow is not Flow.FINISHED])

    @property
    def holder(self) -> Hashable | None:
        """The active input that holds the watermark back: an unknown one, or else the lowest."""
        return min(self._active, key=self._active.__getitem__, default=None)


def earliest(silent_us: Collection[int | None]) -> int | None:
    """Combine values of `Watermark.silent_us`."""
    known = [one for one in silent_us if one is not None]
    return min(known, default=HIGHEST_WATERMARK_US) if len(known) == len(silent_us) else None
