"""Stops a process from starting a stage's records after `Busy(pause=True)`.

The sidecar pauses the stage only when it gets the response. Until then, the rest of the call and
any concurrent or queued calls would still reach the overloaded system.
"""

from __future__ import annotations

import time
from contextvars import ContextVar

from conveyor_sdk.errors import Busy


class StillPaused(Busy):
    """The outcome of a record that was not started because of a pause."""


class StagePause:
    """The pause of one stage in this process. Handler threads share it.

    Attributes:
        until: The `time.monotonic` at which it ends, or 0 if there has been none.
    """

    def __init__(self) -> None:
        self.until = 0.0
        self._reason = ""

    def extend(self, seconds: float, reason: str) -> None:
        """Pause for at least this long from now."""
        until = time.monotonic() + seconds
        if until > self.until:
            self._reason, self.until = reason, until

    def outcome(self) -> Busy | None:
        """Return the outcome of a record that would start now, or None if it may."""
        if not self.until or (left_s := self.until - time.monotonic()) <= 0:
            return None
        return StillPaused(self._reason, after=left_s, pause=True)


current_pause: ContextVar[StagePause | None] = ContextVar("current_pause", default=None)
"""The pause of the stage whose handler is running."""
