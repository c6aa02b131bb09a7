"""`DeadlineTimer`: a timer for a deadline that is frequently postponed.

Creating and canceling a timer in every iteration would take much of the driver's time. This timer
is left running instead. When it fires, it checks whether the deadline has moved.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

_EARLY_SECONDS = 1e-6
"""How much too early an event loop may fire a timer."""


class DeadlineTimer:
    """Calls `ring` once when the deadline is reached, in event loop time."""

    def __init__(self, loop: asyncio.AbstractEventLoop, ring: Callable[[], None]) -> None:
        self._loop = loop
        self._ring = ring
        self._deadline: float | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._rings_at = 0.0

    def set(self, deadline: float | None) -> None:
        """Replace the deadline. None disables the timer."""
        self._deadline = deadline
        if deadline is not None and (self._timer is None or deadline < self._rings_at):
            if self._timer is not None:
                self._timer.cancel()
            self._start(deadline)

    def cancel(self) -> None:
        """Clear the deadline and cancel the underlying timer."""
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
