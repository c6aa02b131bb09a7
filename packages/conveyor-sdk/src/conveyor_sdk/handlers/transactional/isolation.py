"""Finds the closed window (or timer, or join row) that makes a function fail, and runs without it.

An exception ends a generator, so the function cannot simply continue with the next window. Each
attempt therefore runs in a savepoint, under a `Plan` that says which units the function gets:

1. The suspect is the unit that the loop had reached. Without one, the function runs with no units:
   if it still fails, the record is at fault. Otherwise bisection finds the first unit that fails.
2. The function runs with the suspect alone. If it fails again, the unit becomes a dead letter.
3. If it succeeds, the units are too large together or the failure was transient. The earlier units
   are emitted now, and the rest stay in the state for the next record.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable
from typing import NamedTuple

from conveyor_sdk.errors import Busy, Retry
from conveyor_sdk.handlers.calls.call_time import CallTime
from conveyor_sdk.handlers.calls.failures import kind_of, meant
from conveyor_sdk.handlers.transforms import Outputs
from conveyor_sdk.state.emissions import Emissions, Plan

FAILED_MAX = 32
"""The maximum number of units isolated per record. Each costs two attempts. The rest wait for the
next record.
"""
TRANSIENT_CALLS = 5
"""The number of calls that may fail with a transient error before the unit is dead-lettered."""
_TRACKED_MAX = 1_000


class Attempt(NamedTuple):
    """The result of one attempt.

    Attributes:
        emissions: The items that the attempt took from its state.
        outputs: The outputs, or None if the attempt failed or must continue in another call.
        error: The exception, if the attempt failed and was rolled back.
    """

    emissions: Emissions
    outputs: Outputs | None = None
    error: BaseException | None = None


Run = Callable[[Plan, bool], Awaitable[Attempt]]
"""Makes an attempt; the flag says whether its changes are kept if it succeeds."""


class TransientFailures:
    """Counts, for each unit of a stage, the calls in which it has had a transient error."""

    def __init__(self) -> None:
        self._calls: dict[Hashable, tuple[int, object]] = {}

    def retry(self, unit: Hashable, error: BaseException, call: object) -> Busy | None:
        """Return the outcome that retries the record, or None to dead-letter the unit now.

        The outcome is `Busy`, so that the unit does not use up the record's attempts.
        """
        if not _is_transient(meant(error)):
            return None
        count, latest = self._calls.pop(unit, (0, None))
        count += latest is not call
        self._calls[unit] = count, call
        if len(self._calls) > _TRACKED_MAX:
            del self._calls[next(iter(self._calls))]
        if count >= TRANSIENT_CALLS:
            return None
        _, reason, after = kind_of(error)
        return Busy(reason, after=0.25 * 2**count if after is None else after)


async def isolated(
    run: Run,
    plan: Plan,
    time: CallTime,
    retry: Callable[[Hashable, BaseException], Busy | None],
) -> Attempt:
    """Run a function until it succeeds, or fails for a reason other than a unit.

    Args:
        run: Makes one attempt.
        plan: The plan of the first attempt.
        time: The call's deadline, after which no further unit is isolated.
        retry: See `TransientFailures.retry`.
    """
    attempt = await run(plan, True)
    for _ in range(2 * FAILED_MAX):
        units = list(attempt.emissions.offered)
        if attempt.error is None or not units or _is_busy(attempt):
            break
        place = await _suspect(run, plan, attempt, units)
        if place is None:
            break
        unit, earlier = units[place], frozenset(units[:place])
        alone = await run(Plan(plan.failed, frozenset([unit])), False)
        if _is_busy(alone):
            return alone
        if alone.error is None or unit not in alone.emissions.offered:
            plan = Plan(plan.failed, earlier or frozenset([unit]))
        elif busy := retry(unit, alone.error):
            return alone._replace(error=busy)
        else:
            failed = {**plan.failed, unit: alone.error}
            plan = Plan(failed, earlier if time.over or len(failed) >= FAILED_MAX else plan.only)
        attempt = await run(plan, True)
    return attempt


async def _suspect(run: Run, plan: Plan, failed: Attempt, units: list[Hashable]) -> int | None:
    """Return the index of the unit that has probably caused a failure; None if none has."""
    if (item := failed.emissions.suspect) is not None:
        return units.index(item.unit)

    async def fails(count: int) -> bool:
        return (await run(Plan(plan.failed, frozenset(units[:count])), False)).error is not None

    if await fails(0):
        return None
    good, bad = 0, len(units)
    while bad - good > 1:
        middle = (good + bad) // 2
        good, bad = (good, middle) if await fails(middle) else (middle, bad)
    return good


def _is_busy(attempt: Attempt) -> bool:
    return attempt.error is not None and isinstance(meant(attempt.error), Busy)


def _is_transient(error: BaseException) -> bool:
    """Whether a failure may be temporary: `Retry`, `OSError` or a DB-API `OperationalError`."""
    return isinstance(error, Retry | OSError) or any(
        kind.__name__ == "OperationalError" for kind in type(error).__mro__
    )
