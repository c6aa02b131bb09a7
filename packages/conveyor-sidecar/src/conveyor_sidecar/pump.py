"""The data plane's loop: feeds events to the engine and performs its effects in order.

Every event passes through `post`: messages from peers, service responses, confirmations from the
disk and the routers, and timer ticks. The engine is pure and handles one event at a time. Its
effects are performed in order before the next event, and effects that move records may be performed
before the engine has finished the event.

Performing an effect never blocks: it is queued on a stream, or started as a task that posts its
result later. The pump therefore needs no task of its own and runs the engine in the caller's event
loop iteration. An event posted while effects are being performed waits in `_inbox`.

The engine determines the order of effects. The pump adds only the following:

- It routes each send to the owner of the link, outgoing or accepted. Sends on a link that has just
  closed are dropped; its `LinkDown` event follows.
- It sets a single timer to the engine's next deadline.
- It treats an exception in the engine as a fatal bug. The process exits instead of continuing in an
  unknown state, and senders still retain all unacknowledged records.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from typing import Protocol

from conveyor_sidecar.core import effects
from conveyor_sidecar.core.events import Event, Tick
from conveyor_sidecar.core.messages import LaneMessage
from conveyor_sidecar.cpu_demand import CpuDemand

logger = logging.getLogger(__name__)


class Machine(Protocol):
    """The part of the engine's interface that the pump uses."""

    processor_is_short: bool
    """Whether the process needs most of a CPU core; see `CpuDemand`."""
    perform_now: Callable[[list[effects.Effect]], None] | None
    """See `Engine.perform_now`."""

    @property
    def next_deadline(self) -> int | None:
        """When the next `Tick` is due, or None if no timer is pending."""
        ...

    def handle(self, event: Event, now_ms: int) -> list[effects.Effect]:
        """Handle one event and return the effects to perform, in order."""
        ...


class Links(Protocol):
    """An owner of links: either the outgoing links or those accepted from peers."""

    def send(self, link: str, message: LaneMessage) -> bool:
        """Queue a bundle. Return False if the link belongs to another owner."""
        ...

    def close_link(self, link: str) -> bool:
        """Close a link. Return False if it belongs to another owner."""
        ...


class Pump:
    """Runs an engine. `perform` maps each effect type to the function that performs it."""

    def __init__(
        self,
        engine: Machine,
        *,
        links: tuple[Links, ...],
        perform: dict[type[effects.Effect], Callable[..., None]],
        on_fatal: Callable[[BaseException], None],
        demand: CpuDemand | None = None,
    ) -> None:
        self._engine = engine
        self._demand = demand or CpuDemand()
        self._links = links
        self._on_fatal = on_fatal
        self._loop = asyncio.get_running_loop()
        self._inbox: deque[Event] = deque()
        self._turning = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ms: int | None = None
        self._stopped = False
        self._perform: dict[type[effects.Effect], Callable[..., None]] = {
            effects.SendLaneMessage: self._send,
            effects.CloseLink: self._close_link,
            effects.Note: _note,
            **perform,
        }
        engine.perform_now = self._perform_all
        self.events_total = 0
        self.effects_total = 0

    def post(self, event: Event) -> None:
        """Pass an event to the engine and perform the resulting effects."""
        if self._stopped:
            return
        self._inbox.append(event)
        if self._turning:
            return
        self._turning = True
        try:
            while self._inbox:
                self._turn(self._inbox.popleft())
            self._set_timer()
        except Exception as error:
            logger.exception("internal error in the delivery engine; stopping the sidecar")
            self.stop()
            self._on_fatal(error)
        finally:
            self._turning = False

    def stop(self) -> None:
        """Discard queued events and ignore further ones."""
        self._stopped = True
        self._inbox.clear()
        if self._timer is not None:
            self._timer.cancel()

    def _turn(self, event: Event) -> None:
        now_ms = int(self._loop.time() * 1000)
        self._perform_all(self._engine.handle(event, now_ms))
        # Measured last, so that it does not delay the event's records.
        self._engine.processor_is_short = self._demand.look(now_ms)
        self.events_total += 1

    def _perform_all(self, wanted: list[effects.Effect]) -> None:
        self.effects_total += len(wanted)
        for effect in wanted:
            self._perform[type(effect)](effect)

    def _set_timer(self) -> None:
        deadline = self._engine.next_deadline
        if deadline == self._timer_ms:
            return
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._timer_ms = deadline
        if deadline is not None:
            # Round up to the next millisecond, because a timer that fires early must be set again.
            self._timer = self._loop.call_at((deadline + 1) / 1000, self._tick)

    def _tick(self) -> None:
        self._timer = None
        self._timer_ms = None
        self.post(Tick())

    def _send(self, effect: effects.SendLaneMessage) -> None:
        for owner in self._links:
            if owner.send(effect.link, effect.message):
                return

    def _close_link(self, effect: effects.CloseLink) -> None:
        for owner in self._links:
            if owner.close_link(effect.link):
                return


LOG_NAMES = {"service": "service_id", "sidecar": "peer", "consumer": "peer"}
"""Renames the engine's log fields, because in the log `service` and `sidecar` mean this process."""


def _note(effect: effects.Note) -> None:
    level = logging.WARNING if effect.problem else logging.INFO
    reason = effect.fields.get("reason")
    text = effect.text if reason is None else f"{effect.text}: {reason}"
    fields = {LOG_NAMES.get(name, name): value for name, value in effect.fields.items()}
    logger.log(level, "%s", text, extra=fields)
