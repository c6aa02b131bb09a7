"""The judge rolls back what is worse than the stable version, and passes nothing unproven."""

from copy import deepcopy
from random import Random
from typing import NamedTuple

import pytest

from conveyor_grpc.convert.call_tallies import tally_message, trial_tally
from conveyor_registry.model.canary import CanaryPolicy
from conveyor_router.duties.canaries.judge import Judge, Observation
from conveyor_sdk.carrier.call_tally import CallTally, TrialTally

POLICY = CanaryPolicy(version="2", duration="30s")
CLEAN = CallTally(calls=1_000, records=100_000)


class Version(NamedTuple):
    errors: float = 0
    call_ms: float = 5
    record_ms: float = 1
    size: int = 60

    def call(self, tally: CallTally, chance: Random) -> None:
        records = chance.randint(1, self.size)
        failed = sum(chance.random() < self.errors for _ in range(records))
        tally.add(CallTally(calls=1, records=records, failed=failed, failed_calls=int(failed > 0)))
        noise = chance.lognormvariate(0, 0.3)
        tally.time(round((self.call_ms + self.record_ms * records) * noise), records)


def verdict(seed: int, stable: Version, canary: Version, policy: CanaryPolicy = POLICY) -> str:
    chance, judge, tally = Random(seed), Judge(), TrialTally()
    for second in range(0, 3_000, 5):
        for _ in range(5):
            stable.call(tally.stable, chance)
            canary.call(tally.canary, chance)
        judge.observe(Observation(1_000 * second, {"a": trial_tally(tally_message(tally))}))
        if judge.objection(policy) or not judge.awaited(policy):
            return judge.objection(policy) or "passed"
    return "undecided"


def judged(*tallies: TrialTally, is_serving: bool = True) -> Judge:
    judge = Judge()
    for minute, tally in enumerate(tallies):
        judge.observe(Observation(60_000 * minute, {"a": tally}, is_serving))
    return judge


@pytest.mark.long
@pytest.mark.parametrize(
    ("stable", "canary", "expected"),
    [
        (Version(), Version(), "passed"),
        (Version(errors=0.2), Version(errors=0.2), "passed"),
        (Version(errors=1), Version(), "passed"),
        (Version(call_ms=200), Version(call_ms=200, size=3), "passed"),
        (Version(size=3), Version(), "passed"),
        (Version(), Version(errors=0.05), "maxErrorIncrease"),
        (Version(errors=0.2), Version(errors=0.5), "maxErrorIncrease"),
        (Version(), Version(call_ms=200), "maxSlowdown"),
        (Version(), Version(record_ms=10, size=6), "maxSlowdown"),
    ],
)
def test_verdicts_on_noisy_results(stable: Version, canary: Version, expected: str) -> None:
    for seed in range(20):
        assert expected in verdict(seed, stable, canary), seed


def test_a_latency_limit_applies_even_if_both_versions_are_slow() -> None:
    slow = Version(record_ms=50)
    assert "maxLatency" in verdict(0, slow, slow, CanaryPolicy(version="2", maxLatency="20ms"))


def test_there_is_no_verdict_without_records_or_during_a_pause() -> None:
    idle = judged(TrialTally(), TrialTally())
    assert (idle.objection(POLICY), idle.awaited(POLICY)) == ("", "100 more records")
    fine = TrialTally(1, CLEAN, CLEAN)
    assert judged(fine, fine, is_serving=False).awaited(POLICY) == "30s more"


def test_one_failed_batch_is_no_reason_for_either_verdict() -> None:
    tally = TrialTally(1, CLEAN, CallTally(calls=2, records=4_000, failed=2_000, failed_calls=1))
    assert not judged(tally, tally).objection(POLICY)
    assert "looks worse" in judged(tally, tally).awaited(POLICY)


def test_a_long_healthy_past_does_not_hide_a_breakdown() -> None:
    fine = TrialTally(1, deepcopy(CLEAN), deepcopy(CLEAN))
    broken = deepcopy(fine)
    broken.add(TrialTally(1, CLEAN, CallTally(calls=9, records=90, failed=90, failed_calls=9)))
    assert "90 of 90" in judged(fine, fine, broken).objection(POLICY)


def test_results_outlive_their_sidecars_and_are_counted_once() -> None:
    judge, crash = Judge(), TrialTally(1, canary=CallTally(crashes=1))
    for boot in "aabbc":
        assert not judge.objection(POLICY)
        judge.observe(Observation(0, {boot: crash}))
    assert judge.objection(POLICY) == "it crashed 3 times"
