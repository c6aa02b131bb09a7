"""Snapshots leave evenly, and all together no faster than was said."""

from __future__ import annotations

from conveyor_raft.transport.rate_limiter import RateLimiter


def test_bytes_are_spread_over_time() -> None:
    """The first piece leaves at once, each later one when the ones before it are paid for."""
    pace = RateLimiter(100)
    assert [pace.delay(50, 10.0) for _ in range(4)] == [0.0, 0.5, 1.0, 1.5]


def test_silence_is_not_saved_up() -> None:
    """After an hour without a snapshot the next one is no faster."""
    pace = RateLimiter(100)
    pace.delay(100, 0.0)
    assert pace.delay(100, 3_600.0) == 0.0
    assert pace.delay(100, 3_600.0) == 1.0
