"""A retry budget delays retries, and drops none."""

import pytest

from conveyor_registry.model.protection import RetryBudgetPolicy
from sidecar_harness.failing_sinks import FailingSinks


@pytest.mark.long
@pytest.mark.parametrize("instances", [1, 2])
@pytest.mark.parametrize("is_removed", [False, True])
def test_retries_are_a_fraction_of_the_successes(instances: int, is_removed: bool) -> None:
    sinks = FailingSinks(instances, retry_budget=RetryBudgetPolicy(ratio=0.2, min_per_second=5))
    sinks.fails = lambda _, number: number % 2 == 0
    sinks.run(20, 50)
    assert len(sinks.written) == 500
    assert len(sinks.calls) - 1_000 == pytest.approx(0.2 * 500 + 5 * 20 * instances, rel=0.1)
    assert sinks.states("retryBudget") == {"exhausted"}
    sinks.fails = lambda *_: False
    if is_removed:
        sinks.apply(instances, retry_budget=None)
    sinks.run(2 if is_removed else 100)
    sinks.check_complete()
