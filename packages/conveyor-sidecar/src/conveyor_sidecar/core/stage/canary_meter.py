"""Counts an instance's call results while its stage has a canary.

Both versions are measured on first attempts. A record that the canary returns arrives as a second
attempt, so it does not inflate the stable version's error rate. Busy responses are not results.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from conveyor_sdk.carrier.call_tally import TrialTally
from conveyor_sdk.carrier.policy_report import PolicyReport
from conveyor_sidecar.core.account.statistics import StageCounters
from conveyor_sidecar.core.events import CallFailureKind, Failure, FailureKind
from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame
from conveyor_sidecar.core.stage.retry import fails_records

STALLED_CALLS = 5
"""A canary is stalled only after this many calls in a row, because it may just have had to wait."""


class CanaryMeter:
    """Adds one instance's results to the tally of its stage, which outlives the instance."""

    def __init__(self, counters: StageCounters, trial: int, is_canary: bool) -> None:
        if counters.trial is None or counters.trial.trial != trial:
            counters.trial = TrialTally(trial)
        self.role = (trial, is_canary)
        self._is_canary = is_canary
        self._trial = counters.trial
        self._tally = counters.trial.canary if is_canary else counters.trial.stable
        self._is_down = False
        self._ends_ms: deque[int] = deque([0], STALLED_CALLS)
        """When the latest calls ended. Overlapping calls count as one."""

    def completed(
        self, tracked: TrackedFrame, since_ms: int, now_ms: int, failure: CallFailureKind | None
    ) -> None:
        """Count a call. The other methods then account for its records that did not succeed."""
        if since_ms >= self._ends_ms[-1]:
            self._ends_ms.append(now_ms)
        if not (failure is None or fails_records(failure, tracked.frame.count)):
            return
        tally, was_down, self._is_down = self._tally, self._is_down, failure is CallFailureKind.LOST
        tally.calls += 1
        tally.crashes += self._is_down and not was_down
        if self._counts(tracked) and not self._is_down:
            tally.records += tracked.frame.rows
            if failure is None:
                tally.time(now_ms - since_ms, tracked.frame.rows)

    def call_failed(self, tracked: TrackedFrame, kind: CallFailureKind, reason: str) -> None:
        """Count the records of a call without a usable response. A crash is counted separately."""
        if fails_records(kind, tracked.frame.count) and self._counts(tracked):
            self._failed(0 if kind is CallFailureKind.LOST else tracked.frame.rows, reason)

    def records_failed(self, tracked: TrackedFrame, failures: Sequence[Failure]) -> None:
        """Count the failures in a response."""
        self.postponed(tracked, [one.index for one in failures if one.kind is FailureKind.BUSY])
        errors = [one for one in failures if one.kind is not FailureKind.BUSY]
        if not (errors and self._counts(tracked)):
            return
        bad_rows = sum([len(one.rows) for one in errors])
        whole = tracked.frame.rows_at([one.index for one in errors if not one.rows])
        self._failed(whole + bad_rows, errors[0].reason)
        if not self._is_canary:  # The other rows of these tables are delivered here again.
            self.postponed(tracked, [one.index for one in errors if one.rows])
            self._tally.records += bad_rows

    def postponed(self, tracked: TrackedFrame, places: Sequence[int]) -> None:
        """Discount records of a completed call that have no result yet."""
        if places and self._counts(tracked):
            self._tally.records -= tracked.frame.rows_at(places)

    def report(self, stalled_since_ms: int | None, now_ms: int) -> PolicyReport:
        """Report for how long the instance has made no progress."""
        if stalled_since_ms is None or (self._is_canary and self._ends_ms[0] <= stalled_since_ms):
            stalled_ms = 0
        else:
            stalled_ms = (self._ends_ms[-1] if self._is_canary else now_ms) - stalled_since_ms
        name = "canary_stalled_seconds" if self._is_canary else "stable_stalled_seconds"
        return PolicyReport("canary", "running", "a canary runs", peaks={name: stalled_ms / 1_000})

    def _counts(self, tracked: TrackedFrame) -> bool:
        return tracked.attempt == tracked.frame.attempt == 1

    def _failed(self, records: int, reason: str) -> None:
        self._tally.failed += records
        self._tally.failed_calls += records > 0
        if self._is_canary:
            self._trial.error = reason
