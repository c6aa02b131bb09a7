"""Decides from the sidecars' tallies whether a canary has passed or failed. The judge is pure.

The canary is compared with the stable version, so that bad input and a slow dependency are not
held against it. It fails as soon as the evidence is clear, either over the whole trial or over the
last minutes. It passes only on evidence: without enough records there is no verdict.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Mapping
from dataclasses import dataclass, field

from conveyor_registry.model.canary import CanaryPolicy, format_percent
from conveyor_sdk.carrier.call_tally import CallTally, TrialTally

DEVIATIONS = 3
"""The width of the confidence intervals, in standard deviations."""
FAILED_CALLS_MIN = 3
"""One incident can fail all the records of a call, so a rollback needs several calls."""
CRASHES_MIN = 3
TIMED_CALLS_MIN = 10
NOISE_MS = 10
"""Smaller differences between the durations of calls are ignored."""
WINDOW_MS = 60_000
"""The recent results are those of the last one to two windows."""
REPORTERS_MAX = 10_000


@dataclass(frozen=True, slots=True)
class Observation:
    """What the leader knows about a trial at one time.

    Attributes:
        now_ms: A monotonic time.
        tallies: The cumulative tallies, by sidecar process.
        is_serving: Whether the pipeline runs with canary instances.
        is_stuck: Whether the canary has held records for too long, and the stable version has not.
    """

    now_ms: int
    tallies: Mapping[Hashable, TrialTally] = field(default_factory=dict)
    is_serving: bool = True
    is_stuck: bool = False


class Judge:
    """The evidence of one trial.

    Attributes:
        total: All results.
        served_ms: For how long this judge has seen the canary serve.
    """

    def __init__(self) -> None:
        self.total = TrialTally()
        self.served_ms = 0
        self._recent, self._next = TrialTally(), TrialTally()
        self._known: dict[Hashable, TrialTally] = {}
        self._last = Observation(0, is_serving=False)

    def observe(self, seen: Observation) -> None:
        """Add what is new in an observation."""
        if seen.is_serving and self._last.is_serving:
            self.served_ms += seen.now_ms - self._last.now_ms
        if seen.now_ms // WINDOW_MS != self._last.now_ms // WINDOW_MS:
            self._recent, self._next = self._next, TrialTally()
        self._last = seen
        for reporter, tally in seen.tallies.items():
            before = self._known.pop(reporter, None) or TrialTally()
            self._known[reporter] = tally
            for sums in (self.total, self._recent, self._next) if tally != before else ():
                sums.add(before, -1)
                sums.add(tally)
        while len(self._known) > REPORTERS_MAX:
            del self._known[next(iter(self._known))]

    def objection(self, policy: CanaryPolicy) -> str:
        """Return why the canary must be rolled back, or an empty string."""
        if self._last.is_stuck:
            return "it holds records and has stopped making progress"
        for tally in (self.total, self._recent):
            if errors := _errors(policy, tally.canary, tally.stable):
                return f"{errors} (last error: {self.total.error})" if self.total.error else errors
            is_timed = tally.canary.timed_calls >= TIMED_CALLS_MIN
            if is_timed and (slowness := _slowness(policy, tally.canary, tally.stable)):
                return slowness
        return ""

    def awaited(self, policy: CanaryPolicy) -> str:
        """Return what a canary without an objection still needs; empty if it has passed."""
        canary, stable = self.total.canary, self.total.stable
        if (left_ms := policy.duration_ms - self.served_ms) > 0:
            return f"{math.ceil(left_ms / 1_000)}s more"
        if (records := policy.min_records - (canary.records - canary.failed)) > 0:
            return f"{records} more records"
        if canary.error_rate > stable.error_rate + policy.max_error_increase or _slowness(
            policy, canary, stable
        ):
            return "more records, because it looks worse than the stable version"
        return "" if self._last.is_serving else "a running instance"


def _errors(policy: CanaryPolicy, canary: CallTally, stable: CallTally) -> str:
    if canary.crashes >= stable.crashes + CRASHES_MIN:
        return f"it crashed {canary.crashes} times"
    # The stable version retries what the canary fails, so without calls it has yet to report.
    if canary.failed_calls < FAILED_CALLS_MIN or not stable.calls:
        return ""
    if _bound(canary, -DEVIATIONS) <= _bound(stable, DEVIATIONS) + policy.max_error_increase:
        return ""
    return (
        f"it failed {canary.failed} of {canary.records} records, and the stable version"
        f" {stable.failed} of {stable.records}; maxErrorIncrease is"
        f" {format_percent(policy.max_error_increase)}"
    )


def _bound(tally: CallTally, z: float) -> float:
    """Return an end of the error rate's Wilson interval, or 0 without records.

    Records that fail in one call are not independent, so they count as one sample.
    """
    if tally.records <= 0:
        return 0.0
    rate, n = tally.error_rate, tally.records * max(1, tally.failed_calls) / max(1, tally.failed)
    return (rate * n + z * z / 2 + z * math.sqrt(rate * (1 - rate) * n + z * z / 4)) / (n + z * z)


def _slowness(policy: CanaryPolicy, canary: CallTally, stable: CallTally) -> str:
    took = f"it takes {canary.record_ms:,.2f} ms per record"
    if policy.max_latency_ms is not None and canary.record_ms > policy.max_latency_ms:
        return f"{took}; maxLatency is {policy.max_latency_ms} ms"
    # Smaller calls take longer per record and larger ones per call, so neither figure suffices.
    # A slow canary gets smaller calls, so those are first extrapolated to the stable size.
    scale = max(1, stable.call_records / canary.call_records) ** canary.growth(DEVIATIONS)
    if (
        stable.timed_calls
        and canary.call_ms * scale
        > max(policy.max_slowdown * stable.call_ms, stable.call_ms + NOISE_MS)
        and canary.record_ms > policy.max_slowdown * stable.record_ms
    ):
        limit = f"maxSlowdown is {policy.max_slowdown:g}"
        return f"{took}, and the stable version {stable.record_ms:,.2f} ms; {limit}"
    return ""
