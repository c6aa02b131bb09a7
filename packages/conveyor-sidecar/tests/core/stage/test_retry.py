"""Backoff, and what a failed call means for its records."""

from random import Random

import pytest

from conveyor_sidecar.core.events import CallFailureKind
from conveyor_sidecar.core.stage.retry import COUNTED, backoff_ms, parts_after_failure
from conveyor_sidecar.core.table import RetryPolicy


def test_the_wait_doubles_up_to_its_maximum() -> None:
    policy = RetryPolicy(backoff_ms=100, backoff_max_ms=1_000, jitter=0)
    waits = [backoff_ms(policy, tries, 0, Random(0)) for tries in range(1, 7)]
    assert waits == [100, 200, 400, 800, 1_000, 1_000]


def test_jitter_stays_in_its_share() -> None:
    """Jitter changes a delay by at most its fraction, in either direction."""
    policy = RetryPolicy(backoff_ms=1_000, jitter=0.2)
    chance = Random(1)
    waits = [backoff_ms(policy, 1, 0, chance) for _ in range(500)]
    assert min(waits) >= 800
    assert max(waits) <= 1_200
    assert max(waits) - min(waits) > 300


def test_the_service_may_ask_for_longer_within_the_maximum() -> None:
    """`retry_after` lengthens the delay, but only up to the maximum."""
    policy = RetryPolicy(backoff_ms=10, backoff_max_ms=500, jitter=0)
    assert backoff_ms(policy, 1, 200, Random(0)) == 200
    assert backoff_ms(policy, 1, 10**9, Random(0)) == 500


def test_huge_numbers_of_tries_do_not_overflow() -> None:
    assert backoff_ms(RetryPolicy(jitter=0), 10**6, 0, Random(0)) == 10_000


@pytest.mark.parametrize(
    ("count", "attempt", "parts"), [(500, 1, 1), (500, 2, 8), (5, 3, 5), (1, 4, 1)]
)
def test_a_failed_batch_is_split_from_the_second_failure_on(
    count: int, attempt: int, parts: int
) -> None:
    """A batch is retried whole once and then split, to isolate a poison record."""
    assert parts_after_failure(count, attempt, 5) == parts


def test_with_one_attempt_a_failed_batch_is_split_at_once() -> None:
    """With one attempt, a failed batch is split at once, or it would be retried whole forever."""
    assert parts_after_failure(500, 1, 1) == 8


def test_every_kind_of_failure_is_decided() -> None:
    """Every failure kind is classified, and a busy or unreachable service costs no attempt."""
    assert COUNTED.keys() == set(CallFailureKind)
    assert not COUNTED[CallFailureKind.BUSY]
    assert not COUNTED[CallFailureKind.UNREACHABLE]
