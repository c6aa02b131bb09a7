"""The autoscaler, alone and in a closed loop with a simulated queue and slow pod starts."""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from math import ceil
from random import Random

import pytest

from conveyor_registry.core.autoscaler import Autoscaler, LoadSample
from conveyor_registry.model.scaling import AutoscalePolicy

STEP_S, CAPACITY = 5, 100
OVERLOADED = LoadSample(30_000, replicas=4, utilization=1, rate=400, backlog=1e6, is_saturated=True)
IDLE = LoadSample(30_000, replicas=4, utilization=0, rate=0)


def after(*samples: LoadSample, **policy: int) -> Autoscaler:
    scaler = Autoscaler(AutoscalePolicy(**{"max": 64, **policy}))
    for sample in samples:
        scaler.observe(sample)
    return scaler


@pytest.mark.long
@pytest.mark.parametrize("seed", range(20))
def test_replicas_follow_demand_and_settle(seed: int) -> None:
    """Each load lasts an hour. Samples are lost, and the stage is blocked at the start."""
    random, scaler, backlog = Random(seed), after(), 0.0
    starting = deque([1] * random.randint(1, 20))
    for _ in range(3):
        demand, blocked_steps, history = random.uniform(10, 3_000), random.randint(12, 60), []
        for step in range(3_600 // STEP_S):
            replicas, before = starting.popleft(), scaler.desired
            held_by = "a breaker" if step < blocked_steps else ""
            backlog += demand * STEP_S * random.uniform(0.8, 1.2)
            rate = 0 if held_by else min(backlog / STEP_S, replicas * CAPACITY)
            backlog -= rate * STEP_S
            busy = 1 if held_by else rate / CAPACITY / replicas
            if random.random() > 0.1:
                sample = LoadSample(STEP_S * 1_000, replicas, busy, rate, backlog, backlog > 500)
                scaler.observe(replace(sample, held_by=held_by))
            assert not held_by or before in (None, scaler.desired)
            starting.append(scaler.desired or replicas)
            history.append(replicas)
        last = history[-120:]
        assert backlog < 15 * demand
        assert demand / CAPACITY <= last[-1] <= ceil(1.2 * demand / CAPACITY / 0.7)
        assert last == sorted(last) or last == sorted(last, reverse=True), "it oscillates"


@pytest.mark.parametrize(
    "sample",
    [
        pytest.param(replace(OVERLOADED, held_by="a limit"), id="rate limit"),
        pytest.param(replace(IDLE, held_by="a breaker"), id="open breaker"),
        pytest.param(replace(OVERLOADED, is_backpressured=True), id="backpressure"),
        pytest.param(replace(OVERLOADED, utilization=0.3), id="hot key"),
        pytest.param(replace(IDLE, utilization=0.3, busiest=0.9), id="skew that just keeps up"),
        pytest.param(replace(IDLE, utilization=1, rate=400), id="fixed cost per call"),
        pytest.param(replace(IDLE, utilization=1, rate=40, unread=1e6), id="limit upstream"),
    ],
)
def test_the_number_stays_where_a_change_would_not_help(sample: LoadSample) -> None:
    assert after(*[sample] * 50).desired == 4


def test_pods_that_never_start_do_not_raise_the_number_further() -> None:
    assert after(*[OVERLOADED] * 50).desired == 8


def test_lost_pods_do_not_lower_the_number() -> None:
    assert after(IDLE, *[replace(OVERLOADED, replicas=1)] * 50).desired == 4


def test_scaling_down_takes_uninterrupted_measured_time() -> None:
    assert after(replace(IDLE, duration_ms=5_000)).desired is None
    assert after(*[IDLE] * 9, replace(IDLE, utilization=0.7), *[IDLE] * 9).desired == 4
    assert after(*[IDLE] * 10).desired == 2


def test_the_bounds_hold() -> None:
    assert after(*[IDLE] * 50, min=3).desired == 3
    capped = after(OVERLOADED, max=4)
    assert (capped.desired, capped.is_capped) == (4, True)
