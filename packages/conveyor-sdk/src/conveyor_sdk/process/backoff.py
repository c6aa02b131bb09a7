"""Exponential backoff for retry, reconnect and restart loops."""

from __future__ import annotations

import math
import random
import time


class Backoff:
    """Delays that start at `first_s` and double up to `max_s`.

    Args:
        first_s: The first delay in seconds, before jitter.
        max_s: The longest delay in seconds, before jitter.
        jitter: Each delay is multiplied by a random factor between `1 - jitter` and `1 + jitter`.
        stable_s: The delays are reset if a failure occurs this long after the last delay ended.
    """

    def __init__(
        self, first_s: float, max_s: float, *, jitter: float = 0.0, stable_s: float = math.inf
    ) -> None:
        self._first_s = self._next_s = min(first_s, max_s)
        self._max_s, self._jitter, self._stable_s = max_s, jitter, stable_s
        self._resets_at = math.inf

    def delay(self) -> float:
        """Count a failure, and return the seconds to wait before the next attempt."""
        if (now := time.monotonic()) >= self._resets_at:
            self.reset()
        delay_s = self._next_s * random.uniform(1 - self._jitter, 1 + self._jitter)
        self._next_s = min(2 * self._next_s, self._max_s)
        self._resets_at = now + delay_s + self._stable_s
        return delay_s

    def reset(self) -> None:
        """Start again from the first delay."""
        self._next_s = self._first_s
