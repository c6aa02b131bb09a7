"""Measures the age of dead letters on a machine whose clock may be wrong.

Expired dead letters are deleted for good, so a clock error must never make one appear older. Age is
measured by the time that a running sidecar has observed, not by the wall clock:

- Between two expiry rounds, the time is that of the earlier round plus the elapsed monotonic time.
  The files are dated with this time.
- Each round compares it with the wall clock. A difference above `TOLERANCE_MS` is a jump. After a
  forward jump, all dates move forward by the same amount, so ages are preserved. This also covers
  dead letters written while the clock was far in the past, as on a machine without a battery. After
  a backward jump, dates in the future are reset to the present.
- Time during which no sidecar ran cannot be told from a jump and is treated as one. The
  modification time of the file `clock` records the latest round.
- Nothing expires until the clock has been steady for `STEADY_MS`.

A dead letter may therefore be kept longer than configured, but never shorter.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable

logger = logging.getLogger(__name__)

TOLERANCE_MS = 10_000
"""Clock adjustments up to this size between two rounds do not count as jumps."""
STEADY_MS = 10 * 60_000

_DAY_MS = 86_400_000


class AgeClock:
    """A wall clock that jumps only when `catch_up` is called.

    Args:
        wall_s: Returns Unix time in seconds.
        running_s: A monotonic clock in seconds.
    """

    def __init__(
        self,
        wall_s: Callable[[], float] = time.time,
        running_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self._wall_s = wall_s
        self._running_s = running_s
        self._begin_s = wall_s() - running_s()
        self._even_since_s = running_s()
        self._warned = False

    @property
    def now_ms(self) -> int:
        """The Unix time in milliseconds that dates and ages dead letters."""
        return int((self._begin_s + self._running_s()) * 1000)

    @property
    def steady(self) -> bool:
        """Whether the clock has gone without a jump long enough to allow expiry."""
        return (self._running_s() - self._even_since_s) * 1000 >= STEADY_MS

    def catch_up(self) -> int:
        """Adopt the wall time and return the jump in ms, or 0 if within the tolerance.

        The first jump after a steady period is logged as a warning.
        """
        begin_s = self._wall_s() - self._running_s()
        jump_ms = int((begin_s - self._begin_s) * 1000)
        self._begin_s = begin_s
        if abs(jump_ms) <= TOLERANCE_MS:
            self._warned = self._warned and not self.steady
            return 0
        self._even_since_s = self._running_s()
        if not self._warned:
            self._warned = True
            _warn(jump_ms)
        return jump_ms


def _warn(jump_ms: int) -> None:
    size = abs(jump_ms)
    length = f"{size / _DAY_MS:.1f} days" if size >= _DAY_MS else f"{size // 1000} s"
    logger.warning(
        "the clock of this machine jumped %s by %s, or the machine slept. Dead letters are kept: "
        "the jump does not age them, and none expires until the clock has been steady for %d "
        "min. Check the time with `date`; if it is wrong, set it or fix the NTP service",
        "ahead" if jump_ms > 0 else "back",
        length,
        STEADY_MS // 60_000,
    )
