"""Log time, the clock by which sessions, leases and keys expire.

Leaders' wall clocks differ and can jump. If entries carried plain wall time, a leader that is an
hour ahead would expire every session and lease with its first command, and nothing would expire for
an hour after it.

Instead:

* A leader advances the latest command's timestamp by its own monotonic clock. The interval between
  two commands is therefore real elapsed time, even across a leader change.
* Its wall clock only slews that time, by at most one millisecond in `CORRECTION`. Durations are
  accurate to that fraction, however wrong the clocks are.
* A node that has seen no command since it started cannot know the elapsed time, and uses its wall
  clock.
"""

from __future__ import annotations

CORRECTION = 10


class LogTime:
    """One node's view of log time. All times are in milliseconds."""

    __slots__ = ("_ahead_ms", "_corrected_ms", "_knows")

    def __init__(self) -> None:
        """Start without having seen a command."""
        self._knows = False
        self._ahead_ms = 0  # The offset of log time from the monotonic clock.
        self._corrected_ms = 0

    def follow(self, timestamp_ms: int, now_ms: int) -> None:
        """Synchronize with a command that has just been stamped."""
        self._knows = True
        self._ahead_ms, self._corrected_ms = timestamp_ms - now_ms, now_ms

    def stamp(self, last_ms: int, now_ms: int, wall_ms: int) -> int:
        """Return the timestamp for an entry after `last_ms`. A `wall_ms` of 0 is unknown."""
        if not self._knows:
            if not wall_ms:
                return last_ms
            self.follow(wall_ms, now_ms)
        if now_ms + self._ahead_ms < last_ms:
            self.follow(last_ms, now_ms)
        elif wall_ms:
            allowed = (now_ms - self._corrected_ms) // CORRECTION
            self._corrected_ms += allowed * CORRECTION
            self._ahead_ms += max(-allowed, min(wall_ms - now_ms - self._ahead_ms, allowed))
        return max(last_ms, now_ms + self._ahead_ms)
