"""`RateLimiter`: limits the combined rate of all snapshot transfers.

Without a limit, a snapshot would saturate the link and the disk and delay entries and heartbeats.
The time is passed in as seconds. Unused capacity does not accumulate.
"""

from __future__ import annotations


class RateLimiter:
    """Limits the bytes per second across any number of senders."""

    def __init__(self, bytes_per_second: int) -> None:
        self._bytes_per_second = bytes_per_second
        self._free_at = 0.0

    def delay(self, size: int, now: float) -> float:
        """Reserve capacity for `size` bytes, and return the seconds to wait before sending."""
        starts_at = max(self._free_at, now)
        self._free_at = starts_at + size / self._bytes_per_second
        return starts_at - now
