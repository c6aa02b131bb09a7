"""The delays of retry loops."""

from itertools import islice

from conveyor_control.core.backoff import backoff_delays


def test_delays_double_up_to_the_limit() -> None:
    assert list(islice(backoff_delays(0.25, 1.5), 5)) == [0.25, 0.5, 1.0, 1.5, 1.5]
