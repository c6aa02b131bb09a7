"""Simulations pass, are deterministic, and print enough to replay a failure."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from conveyor_sidecar.core.table import Order, Slow
from sidecar_harness import simulator
from sidecar_harness.ledger import Broken, Ledger
from sidecar_harness.records import expected_ends, source_name
from sidecar_harness.scenario import BROKEN, CALM, FAULTS, LOSSY, SEEK, scenario


@pytest.mark.long
def test_seeds_are_clean() -> None:
    """The engine keeps its invariants for a hundred seeds."""
    problems = {o.seed: o.problem for o in simulator.run_seeds(0, 100, 1, 60) if o.problem}
    assert problems == {}


def test_every_fault_occurs_in_the_first_seeds() -> None:
    """The first hundred seeds cover every kind of fault."""
    kinds = {kind for seed in range(100) for kind in scenario(seed).faults}
    assert kinds == {*FAULTS, BROKEN, *CALM, LOSSY, SEEK}


def test_whole_tables_and_key_buckets_occur_in_the_first_seeds() -> None:
    """The first hundred seeds have sources of tables, with and without keyed edges."""
    worlds = [world for world in map(scenario, range(100)) if world.tables]
    assert {Order.KEY in world.orders.values() for world in worlds} == {False, True}
    kinds = {kind for one in worlds for kind in one.faults}
    assert {"crash", "zombie", "router-outage", SEEK} <= kinds


def test_sources_that_advance_or_hear_early_occur_in_the_first_seeds() -> None:
    """The first hundred seeds have them with each kind of position, and with broken streams."""
    worlds = [scenario(seed) for seed in range(100)]
    advancing = {(one.stable_offsets, one.tables) for one in worlds if one.advances}
    assert advancing == {(False, False), (True, False), (True, True)}
    early = {kind for one in worlds if one.hears_early for kind in one.faults}
    assert {"crash", "source-failure", "router-outage"} <= early


def test_every_kind_of_edge_occurs_in_the_first_seeds() -> None:
    """The first seeds cover fan-out, fan-in, routes, conditions, and every order and policy."""
    worlds = [scenario(seed) for seed in range(100)]
    stages = [world.stages.values() for world in worlds]
    assert any(len(stage.targets) > 1 for some in stages for stage in some)
    arrows = [[target for stage in some for target in stage.targets] for some in stages]
    assert any(len(set(some)) < len(some) for some in arrows)
    assert any(stage.picky and stage.routes for some in stages for stage in some)
    assert {order for world in worlds for order in world.orders.values()} == set(Order) - {
        Order.NONE
    }
    assert {slow for world in worlds for slow in world.slow.values()} == set(Slow) - {Slow.BLOCK}


@pytest.mark.long
@pytest.mark.slow
def test_a_seed_reproduces_everything() -> None:
    """A run's digest depends only on its seed, not on the process or its hash seed."""
    code = "from sidecar_harness.simulator import run; print([run(s).digest for s in (3, 8)])"
    harness = str(Path(simulator.__file__).parents[1])
    digests = {
        subprocess.run(
            [sys.executable, "-c", code],
            env={**os.environ, "PYTHONHASHSEED": str(number), "PYTHONPATH": harness},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for number in (1, 2)
    }
    assert digests == {f"{[simulator.run(seed).digest for seed in (3, 8)]}\n"}


def test_the_command_tells_the_tale_of_a_seed(capsys: pytest.CaptureFixture[str]) -> None:
    """`--seed` replays one seed and prints all its events."""
    assert simulator.main(["--seed", "1"]) == 0
    told = capsys.readouterr().out
    assert "TableChanged" in told
    assert "seed 1 is clean" in told


@pytest.mark.long
def test_the_command_counts_seeds_and_faults(capsys: pytest.CaptureFixture[str]) -> None:
    """The summary says how many seeds ran."""
    assert simulator.main(["--seeds", "3", "--first", "5"]) == 0
    told = capsys.readouterr().out
    assert told.startswith("3 seeds, ")
    assert "clean in" in told


def test_a_spent_budget_ends_the_run() -> None:
    """The time budget ends a run, however many seeds were requested."""
    assert list(simulator.run_seeds(0, 10**6, 1, 0.0)) == []


@pytest.mark.long
@pytest.mark.slow
def test_two_jobs_run_all_seeds_in_order() -> None:
    """Parallel jobs run every seed, and return the results in order."""
    seeds = [outcome.seed for outcome in simulator.run_seeds(7, 9, 2, 60)]
    assert seeds == list(range(7, 16))


def test_the_ledger_refuses_a_commit_ahead_of_the_sinks() -> None:
    """The ledger rejects a position that passes an unacknowledged record."""
    plan = next(s for s in map(scenario, range(1_000)) if _has_an_end(s.seed))
    with pytest.raises(Broken, match="committed ahead of the sinks"):
        Ledger(plan).commit("p0", 1, False)


def test_the_ledger_misses_what_is_lost() -> None:
    """The ledger's final check detects a lost record."""
    plan = next(s for s in map(scenario, range(1_000)) if _has_an_end(s.seed))
    with pytest.raises(Broken, match="a record is lost"):
        Ledger(plan).check_end()


def _has_an_end(seed: int) -> bool:
    return bool(expected_ends(scenario(seed).stages, "reader", source_name("p0", 0), set()))
