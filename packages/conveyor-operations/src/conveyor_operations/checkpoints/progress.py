"""How far long work is, told now and then."""

from __future__ import annotations

import time
from collections.abc import Callable

TELL_S = 5.0

Say = Callable[[str], None]


class Progress:
    """Tells where work is that takes longer than some seconds.

    Args:
        say: Takes a line.
    """

    def __init__(self, say: Say) -> None:
        self.say = say
        self._told_s: float | None = None

    def tell(self, line: str) -> None:
        """Say this, unless this is the beginning, or something was said a moment ago."""
        now_s = time.monotonic()
        if self._told_s is not None and now_s - self._told_s >= TELL_S:
            self.say(line)
            self._told_s = now_s
        self._told_s = self._told_s or now_s
