"""When `conveyor run` restarts a process that has exited."""

from __future__ import annotations

FIRST_S, LONGEST_S = 0.5, 30.0
STABLE_S = 60.0
"""After a process has run this long, the delay starts from the beginning."""


class Backoff:
    """The exponential back-off of one process."""

    def __init__(self) -> None:
        self._delay = 0.0
        self._restarted_at = 0.0

    def delay(self, now: float) -> float:
        """Return how long to wait before restarting a process that exited at `now`."""
        if now - self._restarted_at >= STABLE_S:
            self._delay = 0.0
        self._delay = min(2 * self._delay, LONGEST_S) or FIRST_S
        self._restarted_at = now + self._delay
        return self._delay
