"""`RateLimiter`: how fast snapshots may leave, all of them together.

What for: a snapshot wants the whole link and the whole disk; entries and heartbeats want a little
of both, at once. Rules kept: the time is an argument (seconds), what was not used is not saved up.
"""

from __future__ import annotations


class RateLimiter:
    """At most so many bytes in a second, however many senders ask."""

    def __init__(self, bytes_per_second: int) -> None:
        self._bytes_per_second = bytes_per_second
        self._free_at = 0.0

    def delay(self, size: int, now: float) -> float:
        """Return how many seconds to wait before the next `size` bytes leave; they then must."""
        starts_at = max(self._free_at, now)
        self._free_at = starts_at + size / self._bytes_per_second
        return starts_at - now
