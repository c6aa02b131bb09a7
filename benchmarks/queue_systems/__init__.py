"""The servers and bare consumers of `queues.py`."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import Any


class Meter:
    """Measures throughput after the first batch. `rate` is 0 until all messages have arrived."""

    def __init__(self, count: int) -> None:
        self.rate = self._began = 0.0
        self._left = self._timed = count

    def add(self, count: int) -> None:
        """Count messages."""
        self._left -= count
        if not self._began:
            self._began, self._timed = time.monotonic(), self._left
        elif self._left <= 0 and not self.rate:
            self.rate = self._timed / (time.monotonic() - self._began)


Filled = Iterator[tuple[dict[str, Any], Callable[[Meter], object]]]
