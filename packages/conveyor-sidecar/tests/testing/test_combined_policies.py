"""The routing policies keep the engine's invariants when all of them apply at once."""

from dataclasses import replace
from itertools import islice

import pytest

from conveyor_registry.model.protection import CircuitBreakerPolicy, RetryBudgetPolicy
from conveyor_sidecar.core.table import Stage
from sidecar_harness import router, simulator
from sidecar_harness.canaries import CANARY_SEEDS
from sidecar_harness.rate_limits import LIMITED_SEEDS
from sidecar_harness.scenario import scenario


def fully_protected(stage: Stage, seed: int, version: int) -> Stage:
    return replace(
        stage,
        breaker=CircuitBreakerPolicy(failures=(1, 3, 10)[seed % 3], hold_ms=1_000),
        retry_budget=RetryBudgetPolicy(min_per_second=100),
        slow_start_ms=1_000,
    )


@pytest.mark.long
@pytest.mark.parametrize("worlds", [5, pytest.param(60, marks=pytest.mark.long)])
def test_limits_canaries_zones_and_breakers_combine(
    worlds: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(router, "protected", fully_protected)
    seeds = (one for one in CANARY_SEEDS if one in LIMITED_SEEDS and scenario(one).has_zones)
    outcomes = map(simulator.run, islice(seeds, worlds))
    assert {one.seed: one.problem for one in outcomes if one.problem} == {}
