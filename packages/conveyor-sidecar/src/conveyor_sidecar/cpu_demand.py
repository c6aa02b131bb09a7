"""How much of the processor a thread wants, whether it gets it or not.

A thread that works half of the time on a processor of its own wants a half; one that works a third
of the time and waits for its turn in another third wants two thirds. Linux counts both. Elsewhere
only what the thread got is known, so that a busy machine looks like an idle thread.
"""

from __future__ import annotations

import os
import time

_COUNTS = "/proc/thread-self/schedstat"
_HIGH = 0.6
_INTERVAL_MS = 50
_WEIGHT = 0.5


class CpuDemand:
    """The demand of the thread that asks for it, which is always the same one.

    Attributes:
        share: Of the time, between 0 and 1, lately.
    """

    def __init__(self) -> None:
        self.share = 0.0
        self._counted = os.access(_COUNTS, os.R_OK)
        self._next_ms = 0
        self._before_s = 0.0
        self._wanted_s = 0.0

    @property
    def high(self) -> bool:
        """The thread wants most of a processor, so that everybody may have to wait for it."""
        return self.share >= _HIGH

    def look(self, now_ms: int) -> bool:
        """Return whether it is `high`, counted anew if that is due.

        Args:
            now_ms: Of a clock that never goes back.
        """
        if now_ms >= self._next_ms:
            self._next_ms = now_ms + _INTERVAL_MS
            self._count()
        return self.high

    def _count(self) -> None:
        now_s, wanted_s = time.monotonic(), self._wanted()
        passed_s = now_s - self._before_s
        latest = min(1.0, (wanted_s - self._wanted_s) / passed_s) if self._before_s else 0.0
        # After a long rest what came before says nothing.
        weight = 1.0 if passed_s * 1000 > 4 * _INTERVAL_MS else _WEIGHT
        self.share += weight * (latest - self.share)
        self._before_s, self._wanted_s = now_s, wanted_s

    def _wanted(self) -> float:
        """Return for how many seconds the thread has run, or waited for its turn."""
        if not self._counted:
            return time.thread_time()
        counts = os.open(_COUNTS, os.O_RDONLY)
        try:
            ran_ns, waited_ns, _ = os.read(counts, 100).split()
        finally:
            os.close(counts)
        return (int(ran_ns) + int(waited_ns)) / 1e9
