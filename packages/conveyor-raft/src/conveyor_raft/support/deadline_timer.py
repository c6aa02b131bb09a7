"""`DeadlineTimer`: one timer for a deadline that keeps moving on.

What for: a driver that sets a timer at each turn, and cancels it at the next one, spends a good
deal of its time on timers. This one is left to run, and looks when it rings whether its deadline
has moved meanwhile.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

_EARLY_SECONDS = 1e-6
"""An event loop may call a timer so much too early."""


class DeadlineTimer:
    """Calls `ring` once when the deadline has come; the times are those of the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, ring: Callable[[], None]) -> None:
        self._loop = loop
        self._ring = ring
        self._deadline: float | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._rings_at = 0.0

    def set(self, deadline: float | None) -> None:
        """Ring at this time and at no other; None: not at all."""
        self._deadline = deadline
        if deadline is not None and (self._timer is None or deadline < self._rings_at):
            if self._timer is not None:
                self._timer.cancel()
            self._start(deadline)

    def cancel(self) -> None:
        """Ring no more, and leave no timer behind."""
        self._deadline = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _start(self, deadline: float) -> None:
        self._rings_at = deadline
        self._timer = self._loop.call_at(deadline, self._look)

    def _look(self) -> None:
        self._timer = None
        deadline = self._deadline
        if deadline is None:
            return
        if self._loop.time() + _EARLY_SECONDS < deadline:
            self._start(deadline)
        else:
            self._deadline = None
            self._ring()
