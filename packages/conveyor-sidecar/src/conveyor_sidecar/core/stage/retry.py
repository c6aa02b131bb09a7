"""The retry policy, and how the failure of a whole call affects its records.

A failure that a service reports for one record concerns only that record, which is retried with
backoff until it has no attempts left. When a call fails as a whole (a crash, a timeout or an
invalid response), or a handler raises for a whole batch, the cause is unknown. The records are
first retried together, since most such failures are the service's own. After that they are split,
so that a poison record is dead-lettered alone.

A busy or unreachable service says nothing about the records, so these failures do not count as
attempts. Neither does a call that was too large: its records are halved immediately until they fit
or one is left, which no retry could make smaller.
"""

from __future__ import annotations

from conveyor_sidecar.core.events import CallFailureKind
from conveyor_sidecar.core.options import RandomSource
from conveyor_sidecar.core.table import RetryPolicy

SPLIT_PARTS = 8
"""The number of parts that a failed call's records are split into."""

COUNTED: dict[CallFailureKind, bool] = {
    CallFailureKind.UNREACHABLE: False,
    CallFailureKind.BUSY: False,
    CallFailureKind.LOST: True,
    CallFailureKind.DEADLINE: True,
    CallFailureKind.ERROR: True,
    CallFailureKind.GARBAGE: True,
    CallFailureKind.TOO_LARGE: False,
}
"""Whether a failed call counts as an attempt for its records."""


def fails_records(kind: CallFailureKind, records: int) -> bool:
    """Return whether a failed call uses up an attempt, or is too large and cannot be split."""
    return COUNTED[kind] or (kind is CallFailureKind.TOO_LARGE and records == 1)


def backoff_ms(policy: RetryPolicy, tries: int, wish_ms: int, chance: RandomSource) -> int:
    """Return the delay before the next delivery.

    Args:
        policy: The stage's retry policy.
        tries: The number of consecutive failed deliveries, at least 1.
        wish_ms: The delay that the service requested. It is a lower bound, but the policy's maximum
            still applies.
        chance: The random source for jitter.
    """
    wait = policy.backoff_ms * 2.0 ** min(tries - 1, 30)
    wait *= 1 + policy.jitter * (2 * chance.random() - 1)
    return max(1, min(int(max(wait, wish_ms)), policy.backoff_max_ms))


def parts_after_failure(count: int, attempt: int, attempts: int) -> int:
    """Return how many parts to split `count` records into after `attempt` has failed."""
    return min(SPLIT_PARTS, count) if attempt >= min(2, attempts) else 1
