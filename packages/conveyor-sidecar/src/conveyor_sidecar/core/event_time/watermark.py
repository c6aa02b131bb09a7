"""Watermarks: up to which event time everything has ended.

A watermark of 12:00 says that no record from before 12:00 is under way any more, and that none is
expected. It begins where custody begins, at the source: only records that have ended, with all that
was made of them, move the watermark of their partition (R2 says the same of positions). So a record
that is processed, tried again or spilled holds the watermarks of all stages, whoever has it, and
whatever fails. On its way to them a watermark need not keep in step with records: a lost one is
made good by the next, and a late one says less than it could.

The rules:

* A partition is behind its latest event time by as much as its records may be out of order.
* An instance has the lowest watermark of its inputs, but never a lower one than it had.
* An input that is *idle* is not waited for. When it becomes active again it counts with what the
  instance has already reached: what it brings from before that is late.
* An input that is *finished* is not waited for either, and nothing comes after it.
* An input that has not said anything is waited for.
* Where nobody is left to wait for, the highest counts, so that it does not matter who left first.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable
from dataclasses import dataclass
from enum import Enum

from conveyor_sidecar.core.table import WatermarkPolicy


class Flow(Enum):
    """Whether records come."""

    ACTIVE = "active"
    IDLE = "idle"
    FINISHED = "finished"


@dataclass(frozen=True, slots=True)
class Watermark:
    """How far somebody has come in event time.

    Attributes:
        time_us: Everything before it has ended, in microseconds of Unix time; None: not known.
        flow: Whether others must wait for it.
    """

    time_us: int | None = None
    flow: Flow = Flow.ACTIVE


UNKNOWN = Watermark()
"""Of an input that has not said anything."""

_NEVER_US = -(2**63)
"""Before every event time: where an input stands that does not know its own."""


class PartitionClock:
    """The watermark of one source partition.

    Attributes:
        quiet_since_ms: Since when no record has come, though one could have; None: one is under
            way, or was when it was looked at last.
    """

    __slots__ = ("_latest_us", "quiet_since_ms")

    def __init__(self) -> None:
        self._latest_us: int | None = None
        self.quiet_since_ms: int | None = None

    def ended(self, event_time_us: int | None) -> None:
        """Everything up to a record of this event time has ended."""
        self.quiet_since_ms = None
        if event_time_us is not None:
            latest_us = self._latest_us
            self._latest_us = event_time_us if latest_us is None else max(event_time_us, latest_us)

    def look(
        self, policy: WatermarkPolicy, now_ms: int, busy: bool, able_since_ms: int = 0
    ) -> Watermark:
        """Return the watermark of this moment.

        Args:
            policy: What is expected of the records.
            now_ms: The time on the engine's clock.
            busy: Records are under way, or could not come even if there were any.
            able_since_ms: Before then none could come, whatever was seen.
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

    def quiet_ms(self, now_ms: int, able_since_ms: int = 0) -> int:
        """For how long no record has come, though one could have."""
        since_ms = self.quiet_since_ms
        return 0 if since_ms is None else now_ms - max(since_ms, able_since_ms)


class Inputs:
    """What the inputs of an instance have said, and what follows from it.

    Attributes:
        watermark: Of the instance: it never goes back.
        present: What the inputs come to at this moment, for those who get records from here. It
            goes back when an input joins that is further behind; each of them has reached a point
            of its own, and may wait there for the newcomer.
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
        """Some inputs are no longer there and still count."""
        return bool(self._leaving)

    def expect(self, names: Collection[Hashable], now_ms: int = 0, grace_ms: int = 0) -> None:
        """Have exactly these inputs; new ones have not said anything.

        Those that are no longer there count for `grace_ms` more: somebody else has their
        records, and has not said so yet.
        """
        for name in names:
            self._leaving.pop(name, None)
            if name not in self._said:
                self.hear(name, UNKNOWN)
        for name in [name for name in self._said if name not in names]:
            self._leaving.setdefault(name, now_ms + grace_ms)
        self.give_up(now_ms)

    def give_up(self, now_ms: int) -> None:
        """Wait no longer for inputs that have left and whose time is over."""
        for name in [name for name, until_ms in self._leaving.items() if until_ms <= now_ms]:
            del self._said[name], self._leaving[name]
            self._active.pop(name, None)
            self._changed = True

    def hear(self, name: Hashable, said: Watermark) -> None:
        """An input says how far it is."""
        self._said[name] = said
        self._changed = True
        if said.flow is Flow.ACTIVE:
            self._active[name] = _NEVER_US if said.time_us is None else said.time_us
        else:
            self._active.pop(name, None)

    def advance(self) -> Watermark:
        """Work out the instance's watermark from what was said."""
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
    def holder(self) -> Hashable | None:
        """The input that is waited for: an active one that is not known, or else the lowest."""
        return min(self._active, key=self._active.__getitem__, default=None)
