"""Rate-limited progress messages for long operations."""

from __future__ import annotations

import time
from collections.abc import Callable

TELL_S = 5.0

Say = Callable[[str], None]


class Progress:
    """Reports the progress of work that takes more than a few seconds.

    Args:
        say: Receives each message. Call it directly for a message that must not be skipped.
    """

    def __init__(self, say: Say) -> None:
        self.say = say
        self._told_s: float | None = None

    def tell(self, line: str) -> None:
        """Report `line` if `TELL_S` has passed since the first call or the last report."""
        now_s = time.monotonic()
        if self._told_s is not None and now_s - self._told_s >= TELL_S:
            self.say(line)
            self._told_s = now_s
        self._told_s = self._told_s or now_s
