"""Log timestamps follow elapsed time, whatever the wall clocks say."""

import pytest

from conveyor_raft.core.log_time import CORRECTION, LogTime

HOUR_MS = 3_600_000
T = 1_700_000_000_000


def test_a_node_that_knows_nothing_believes_its_wall_clock_once():
    """A node with no time reference, as after a full outage, trusts its wall clock once."""
    time = LogTime()
    assert time.stamp(T, 5, 0) == T  # This entry starts the term.
    assert time.stamp(T, 10, T + HOUR_MS) == T + HOUR_MS
    assert time.stamp(T, 20, T + 9 * HOUR_MS) == T + HOUR_MS + 10 + 1


@pytest.mark.parametrize("error_ms", [HOUR_MS, -HOUR_MS, 30 * 24 * HOUR_MS])
def test_a_new_leader_with_a_wrong_clock_neither_jumps_nor_freezes(error_ms):
    """A new leader continues from its last command's time and corrects by at most 10%."""
    time = LogTime()
    time.follow(T, 1_000)
    stamps = [time.stamp(T, now, T + now - 1_000 + error_ms) for now in range(1_000, 61_001, 7)]
    assert abs(stamps[0] - T) <= 1
    assert stamps == sorted(stamps)
    passed = stamps[-1] - stamps[0]
    assert abs(passed - 60_000) <= 60_000 // CORRECTION + 7
    assert (passed > 60_000) == (error_ms > 0)


def test_the_time_of_an_idle_log_goes_on():
    """Log time advances while no commands arrive."""
    time = LogTime()
    time.follow(T, 0)
    assert time.stamp(T, HOUR_MS, 0) == T + HOUR_MS
    assert time.stamp(T, HOUR_MS, T + HOUR_MS + 3) == T + HOUR_MS + 3


def test_a_log_that_is_ahead_does_not_stand_still():
    """Log time keeps advancing when it is ahead of the wall clock."""
    time = LogTime()
    assert time.stamp(T + HOUR_MS, 0, T) == T + HOUR_MS
    assert time.stamp(T + HOUR_MS, 1_000, T + 1_000) == T + HOUR_MS + 900
