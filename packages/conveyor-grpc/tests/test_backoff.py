"""The delays of exponential backoff."""

from itertools import islice

from conveyor_grpc.backoff import backoff_delays


def test_delays_double_up_to_the_limit() -> None:
    assert list(islice(backoff_delays(0.25, 1.5), 5)) == [0.25, 0.5, 1.0, 1.5, 1.5]


def test_jitter_is_applied_after_the_limit_and_does_not_accumulate() -> None:
    delays = list(islice(backoff_delays(2.0, 2.0, jitter=0.5), 200))
    assert 1.0 <= min(delays) < 2.0 < max(delays) <= 3.0
