"""The exactly-once simulation: its invariants hold, and it injects the faults that it claims."""

from __future__ import annotations

import logging
from collections import Counter

import pytest

from sdk_harness.simulator import main, play
from sdk_harness.world import FAULTS, SINKS


@pytest.mark.long
@pytest.mark.slow
def test_the_laws_hold_in_storms_that_have_every_fault() -> None:
    """The invariants hold under every fault; `nox -s simulate -- sdk` runs more seeds."""
    outcomes = [play(seed) for seed in range(12)]
    assert [outcome for outcome in outcomes if outcome.problem] == []
    assert set(sum((outcome.faults for outcome in outcomes), Counter())) == set(FAULTS)


@pytest.mark.long
@pytest.mark.slow
def test_a_seed_is_the_same_each_time(capsys: pytest.CaptureFixture[str]) -> None:
    """A seed is deterministic, so the command printed on a failure replays it."""
    outcome = play(2)
    assert play(2) == outcome
    assert main(["--seed", "2"]) == 0
    assert f"1 seeds, {outcome.steps} events: clean" in capsys.readouterr().out
    assert logging.getLogger().isEnabledFor(logging.CRITICAL), "later tests would capture no logs"


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", range(len(SINKS)), ids=SINKS)
def test_a_death_at_any_step_loses_and_repeats_nothing(seed: int) -> None:
    """A crash at any statement, commit or destination step loses and repeats nothing."""
    outcome = play(seed, "every_step")
    assert outcome.problem == ""
    assert outcome.steps > 100
