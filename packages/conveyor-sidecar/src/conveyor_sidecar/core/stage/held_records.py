"""The records held for a service: queued, in a call, or waiting for a retry."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Protocol

from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.core.callbacks import Caller
from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame
from conveyor_sidecar.core.protection.breaker import BreakerOwner
from conveyor_sidecar.core.stage.canary_meter import CanaryMeter
from conveyor_sidecar.core.stage.dead_letters import DeadLetterOwner
from conveyor_sidecar.core.stage.key_order_queue import KeyOrderQueue
from conveyor_sidecar.core.stage.nacks import Nacks
from conveyor_sidecar.core.stage.service_marks import ServiceMarks
from conveyor_sidecar.core.stage.service_process import Process
from conveyor_sidecar.core.table import Stage
from conveyor_sidecar.core.timers import Timer


class CallOwner(Caller, DeadLetterOwner, BreakerOwner, Protocol):
    """The instance that makes the calls (`runner.Runner`)."""

    stage: Stage
    marks: ServiceMarks
    nacks: Nacks
    alone: bool
    """Whether the stage has no other instance."""
    is_canary: bool
    meter: CanaryMeter | None

    @property
    def watermark_us(self) -> int | None:
        """See `effects.CallService.watermark_us`."""
        ...

    def settle(self) -> None:
        """See `callbacks.Part`."""
        ...

    def discard(self, tracked: TrackedFrame) -> bool:
        """Return whether these records need no further processing."""
        ...


@dataclass(slots=True)
class OpenCall:
    """A call in flight."""

    tracked: TrackedFrame
    deadline: Timer
    since_ms: int
    process: Process


class HeldRecords:
    """The records of one instance, by state, and their totals.

    Attributes:
        turns: The records that wait for their first call here, or for their key.
        again: The records whose retry is due.
        delayed: The records whose retry is not due yet.
        storing: The tables that wait for the dead letters of their bad rows.
        in_calls: The calls in flight, by ID.
        records: The number of records in all these states.
        rows: The number of their rows.
    """

    def __init__(self, context: EngineContext, owner: CallOwner) -> None:
        self._context = context
        self._owner = owner
        self.turns = KeyOrderQueue(lambda: context.touch(owner), self.discard)
        self.again: deque[TrackedFrame] = deque()
        self.delayed: dict[Timer, TrackedFrame] = {}
        self.storing: dict[TrackedFrame, None] = {}
        self.in_calls: dict[int, OpenCall] = {}
        self.records = self.rows = 0
        self.stalled_ms: int | None = None

    @property
    def since_ms(self) -> int | None:
        """When the oldest call in flight started."""
        return min([call.since_ms for call in self.in_calls.values()], default=None)

    @property
    def stalled_since_ms(self) -> int | None:
        """Since when calls have made no progress, across timeouts and retries."""
        return self.stalled_ms if self.records else None

    @property
    def queued(self) -> int:
        """The number of records that are neither in a call nor waiting for a retry."""
        return sum([one.frame.count for one in (*self.turns.tracked_frames, *self.again)])

    @property
    def empty(self) -> bool:
        """Whether no records are queued or in a call."""
        waiting = self.turns.tracked_frames or self.again or self.delayed or self.storing
        return not (waiting or self.in_calls)

    def by_state(self) -> Iterator[tuple[str, Frame]]:
        """Yield the records that are queued or in a call, with their state."""
        for state, tracked_frames in (
            ("queued", self.turns.tracked_frames),
            ("in-call", [call.tracked for call in self.in_calls.values()]),
            ("retrying", [*self.again, *self.delayed.values(), *self.storing]),
        ):
            yield from ((state, tracked.frame) for tracked in tracked_frames)

    def worked_off(self, tracked: TrackedFrame) -> None:
        """Release records that need no further delivery to this service."""
        self.count(tracked.frame, -1)
        tracked.release()

    def count(self, frame: Frame, times: int) -> None:
        """Add records to the totals and the memory budget, or subtract them if `times` is -1."""
        self.records += times * frame.count
        self.rows += times * (frame.rows if frame.rows_column else frame.count)
        self._context.budget.bytes += times * len(frame.body)

    def discard(self, tracked: TrackedFrame) -> bool:
        """Drop a tracked frame if it is abandoned, and return whether it was dropped."""
        if not self._owner.discard(tracked):
            return False
        self._context.counters(self._owner.key).abandoned += tracked.frame.rows
        self.worked_off(tracked)
        return True
