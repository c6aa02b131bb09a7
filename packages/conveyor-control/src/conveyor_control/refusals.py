"""Count rejected messages by kind, and log them with rate limiting."""

from __future__ import annotations

import logging
from collections import Counter

from conveyor_control.clock import SYSTEM_CLOCK, Clock


class Refusals:
    """Counts rejections, and logs each kind at most once every `pause` seconds."""

    def __init__(
        self, logger: logging.Logger, *, clock: Clock = SYSTEM_CLOCK, pause: float = 60.0
    ) -> None:
        self.counts: Counter[str] = Counter()
        """The count per kind. Kinds are constants, never sender input, so this stays bounded."""
        self._logger = logger
        self._clock = clock
        self._pause = pause
        self._told: dict[str, tuple[float, int]] = {}

    def add(self, kind: str, text: str) -> None:
        """Count a rejection, and log it unless its kind was logged recently."""
        self.counts[kind] += 1
        now = self._clock.elapsed()
        told_at, before = self._told.get(kind, (-self._pause, 0))
        if now - told_at < self._pause:
            return
        count = self.counts[kind]
        self._told[kind] = now, count
        more = f" ({count - before} since the last report)" if before else ""
        self._logger.warning("%s: %s%s", kind, text, more)
