"""The simulation itself: its clock, and the run that a seed produces."""

from __future__ import annotations

import asyncio
import random

import pytest

from control_harness.simulator import play, scenario_names
from conveyor_control.testing.simulated_time import Standstill, run_simulated


def test_an_hour_passes_at_once() -> None:
    async def sleep(chance: random.Random) -> float:
        await asyncio.sleep(3_600)
        return asyncio.get_running_loop().time()

    assert run_simulated(sleep, 1) >= 4_600


def test_a_standstill_is_told() -> None:
    async def wait(chance: random.Random) -> None:
        await asyncio.Event().wait()

    async def forever(chance: random.Random) -> None:
        await asyncio.sleep(1e9)

    with pytest.raises(TimeoutError):
        run_simulated(forever, 1, hours=1)
    with pytest.raises((Standstill, TimeoutError)):
        run_simulated(wait, 1)


@pytest.mark.long
@pytest.mark.parametrize("scenario", scenario_names())
def test_a_few_seeds_of_each_scenario_are_clean(scenario: str) -> None:
    """A few seeds of each scenario pass; `nox -s simulate -- control` runs more."""
    for seed in range(5):
        outcome = play(seed, scenario)
        assert not outcome.problem
        assert outcome.events


@pytest.mark.long
def test_a_seed_plays_the_same_again() -> None:
    assert play(3) == play(3)
