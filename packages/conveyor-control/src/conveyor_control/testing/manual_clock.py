"""`ManualClock`: a clock that a test advances explicitly."""

from __future__ import annotations


class ManualClock:
    """A manually advanced `Clock`. `skew_ms` offsets its wall-clock time."""

    def __init__(self, *, skew_ms: int = 0) -> None:
        self.now = 1_000.0
        self.skew_ms = skew_ms

    def advance(self, seconds: float) -> None:
        """Advance the clock."""
        self.now += seconds

    def elapsed(self) -> float:
        """Return the monotonic time in seconds."""
        return self.now

    def wall_ms(self) -> int:
        """Return the wall-clock time in milliseconds."""
        return int(self.now * 1000) + self.skew_ms
