"""When records are tried again, and what a failure of a whole call means for them.

A failure that a service reports for a record concerns this record alone: it is tried again after
a back-off, until its attempts are used up. A call that fails as a whole (the service died, did
not answer, answered garbage) leaves open which record was the cause, and so does a handler that
raised something for a whole batch. The same records are tried once more together, since most such
failures are the service's own; from then on they are split, so that one poisonous record ends as a
dead letter alone and takes no other with it.

Refusals (busy, unreachable) say nothing about the records and do not count as attempts. Neither
does a call that was too large: its records are halved at once, until they fit or one is left, which
no later attempt would make smaller.
"""

from __future__ import annotations

from conveyor_sidecar.core.events import CallFailureKind
from conveyor_sidecar.core.options import RandomSource
from conveyor_sidecar.core.table import RetryPolicy

SPLIT_PARTS = 8
"""Into how many parts the records of a failed call are split."""

COUNTED: dict[CallFailureKind, bool] = {
    CallFailureKind.UNREACHABLE: False,
    CallFailureKind.BUSY: False,
    CallFailureKind.LOST: True,
    CallFailureKind.DEADLINE: True,
    CallFailureKind.ERROR: True,
    CallFailureKind.GARBAGE: True,
    CallFailureKind.TOO_LARGE: False,
}
"""Whether a failed call counts as an attempt of its records."""


def backoff_ms(policy: RetryPolicy, tries: int, wish_ms: int, chance: RandomSource) -> int:
    """Return the wait before the next delivery.

    Args:
        policy: Of the stage.
        tries: Deliveries that failed in a row, at least 1.
        wish_ms: What the service asked for; the wait is not shorter, nor longer than the maximum.
        chance: For the jitter.
    """
    wait = policy.backoff_ms * 2.0 ** min(tries - 1, 30)
    wait *= 1 + policy.jitter * (2 * chance.random() - 1)
    return max(1, min(int(max(wait, wish_ms)), policy.backoff_max_ms))


def parts_after_failure(count: int, attempt: int, attempts: int) -> int:
    """Return into how many parts `count` records go whose delivery number `attempt` failed."""
    return min(SPLIT_PARTS, count) if attempt >= min(2, attempts) else 1
