"""The rate limiter spreads snapshot bytes evenly over time."""

from __future__ import annotations

from conveyor_raft.transport.rate_limiter import RateLimiter


def test_bytes_are_spread_over_time() -> None:
    """The first piece is sent at once, and each later one waits for its predecessors."""
    pace = RateLimiter(100)
    assert [pace.delay(50, 10.0) for _ in range(4)] == [0.0, 0.5, 1.0, 1.5]


def test_silence_is_not_saved_up() -> None:
    """Idle time does not accumulate into a burst."""
    pace = RateLimiter(100)
    pace.delay(100, 0.0)
    assert pace.delay(100, 3_600.0) == 0.0
    assert pace.delay(100, 3_600.0) == 1.0
