"""Clocks: monotonic time for timeouts, and wall-clock time for display only."""

from __future__ import annotations

import time
from typing import NamedTuple, Protocol


class Clock(Protocol):
    """A source of time. Tests and simulations supply their own."""

    def elapsed(self) -> float:
        """Return monotonic seconds, including time spent suspended. Used for timeouts."""
        ...

    def wall_ms(self) -> int:
        """Return the wall-clock time in Unix milliseconds. Used for display only."""
        ...


class SystemClock(NamedTuple):
    """The operating system's clock."""

    def elapsed(self) -> float:
        """Return the seconds since boot, including time spent suspended."""
        boot = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
        return time.clock_gettime(boot)

    def wall_ms(self) -> int:
        """Return the wall-clock time in Unix milliseconds."""
        return time.time_ns() // 1_000_000


SYSTEM_CLOCK = SystemClock()
