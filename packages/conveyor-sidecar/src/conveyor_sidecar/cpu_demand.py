"""Measures a thread's CPU demand: the time it runs plus the time it waits for a core.

A thread that runs a third of the time and is runnable but waiting for another third has a demand of
two thirds. Linux reports both times. On other systems only the run time is known, so a thread on an
overloaded machine can look idle.
"""

from __future__ import annotations

import os
import time

_COUNTS = "/proc/thread-self/schedstat"
_HIGH = 0.6
_INTERVAL_MS = 50
_WEIGHT = 0.5


class CpuDemand:
    """The CPU demand of the calling thread. Always use it from the same thread.

    Attributes:
        share: The recent demand, as a fraction of one core between 0 and 1.
    """

    def __init__(self) -> None:
        self.share = 0.0
        self._counted = os.access(_COUNTS, os.R_OK)
        self._next_ms = 0
        self._before_s = 0.0
        self._wanted_s = 0.0

    @property
    def high(self) -> bool:
        """Whether the thread needs most of a core, and so is probably the bottleneck."""
        return self.share >= _HIGH

    def look(self, now_ms: int) -> bool:
        """Update the measurement if it is due, and return `high`.

        Args:
            now_ms: The time on a monotonic clock.
        """
        if now_ms >= self._next_ms:
            self._next_ms = now_ms + _INTERVAL_MS
            self._count()
        return self.high

    def _count(self) -> None:
        now_s, wanted_s = time.monotonic(), self._wanted()
        passed_s = now_s - self._before_s
        latest = min(1.0, (wanted_s - self._wanted_s) / passed_s) if self._before_s else 0.0
        # After a long idle period the earlier samples are irrelevant.
        weight = 1.0 if passed_s * 1000 > 4 * _INTERVAL_MS else _WEIGHT
        self.share += weight * (latest - self.share)
        self._before_s, self._wanted_s = now_s, wanted_s

    def _wanted(self) -> float:
        """Return the seconds that the thread has spent running or waiting to run."""
        if not self._counted:
            return time.thread_time()
        counts = os.open(_COUNTS, os.O_RDONLY)
        try:
            ran_ns, waited_ns, _ = os.read(counts, 100).split()
        finally:
            os.close(counts)
        return (int(ran_ns) + int(waited_ns)) / 1e9
