"""Limits an instance's retries to a fraction of its successes. Excess retries wait."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable

from conveyor_registry.model.protection import RetryBudgetPolicy
from conveyor_sdk.carrier.policy_report import Impact, PolicyReport
from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.timers import Timer

SAVINGS_MAX = 1_000
"""The most retries that past successes can pay for, which bounds the burst in a new outage."""
_POLL_MS = 100


class RetryBudget:
    """A token bucket with a queue. Records that failed together may overdraw it together."""

    def __init__(self, context: EngineContext, policy: RetryBudgetPolicy) -> None:
        self.policy = policy
        self._context = context
        self._balance = float(policy.min_per_second)
        self._refilled_ms = context.now_ms
        self._waiting: deque[tuple[int, Callable[[], None]]] = deque()
        self._timer: Timer | None = None
        self._delayed = 0

    def succeeded(self, records: int) -> None:
        """Earn retries."""
        most = max(SAVINGS_MAX, self.policy.min_per_second)
        self._balance = min(most, self._balance + self.policy.ratio * records)

    def request(self, records: int, retry: Callable[[], None]) -> None:
        """Call `retry` as soon as the budget allows it, after all earlier requests."""
        self._waiting.append((records, retry))
        if self._timer is None:
            self._grant()
        if self._waiting:
            self._delayed += records

    def close(self) -> list[Callable[[], None]]:
        """Stop granting, and return the retries that still wait."""
        if self._timer is not None:
            self._timer.cancel()
        return [retry for _, retry in self._waiting]

    def report(self) -> PolicyReport:
        """Describe the budget."""
        waiting = sum([records for records, _ in self._waiting])
        state = "exhausted" if waiting else "available"
        return PolicyReport(
            policy="retryBudget",
            state=state,
            message=f"the retry budget is {state}",
            impact=Impact.SLOWS if waiting else Impact.NONE,
            remedy="fix the cause of the failures, or raise `retryBudget`" if waiting else "",
            counters={"delayed_records": self._delayed},
            gauges={"waiting_records": waiting},
        )

    def _grant(self) -> None:
        now_ms, rate = self._context.now_ms, self.policy.min_per_second
        refilled = min(rate, self._balance + rate * (now_ms - self._refilled_ms) / 1000)
        self._balance, self._refilled_ms = max(self._balance, refilled), now_ms
        while self._waiting and self._balance >= 1:
            records, retry = self._waiting.popleft()
            self._balance -= records
            retry()
        self._timer = None
        if self._waiting:
            wait_ms = min(_POLL_MS, math.ceil(1000 * (1 - self._balance) / rate))
            self._timer = self._context.timers.at(now_ms + wait_ms, self._grant)


def updated_budget(
    context: EngineContext, current: RetryBudget | None, policy: RetryBudgetPolicy | None
) -> RetryBudget | None:
    """Return an instance's budget under a new table. Removing it releases the waiting retries."""
    if policy is None:
        for retry in current.close() if current else ():
            retry()
        return None
    current = current or RetryBudget(context, policy)
    current.policy = policy
    return current
