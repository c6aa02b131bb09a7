"""The `rebalance` policy defers optional moves, and never a failover."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest

from conveyor_raft.router import RouterCommand, RouterState
from conveyor_registry import Observations
from conveyor_registry.forecast import Forecast
from conveyor_registry.model import DocumentRefused

P = "default/p"


def configure(world, **policy):
    stages = [{"id": "src", "source": "src", "rebalance": policy}, {"id": "out", "sink": "out"}]
    world.sidecar("sink", "sink:out")
    world.pipeline(update=P in world.state.pipelines, stages=stages)


def join(world, *names):
    for name in names:
        world.sidecar(name, "source:src", partitions=tuple(map(str, range(12))))


def shares(world, after_s=0):
    """Let time pass, plan until nothing changes, and count each sidecar's partitions."""
    world.raft.now_ms += after_s * 1_000
    for _ in range(40):
        released = {(P, "src", row.partition) for row in world.state.revoked_partitions}
        seen = Observations(released=released)
        commands = world.replanner.plan(world.state, seen, world.raft.now_ms)
        if not commands:
            return Counter(world.readers().values())
        for command in commands:
            world.raft.apply(command)
    raise AssertionError("the plan does not converge")


def deferred(world):
    return world.replanner.deferrals(P)["src"][:2]


def test_instances_that_start_together_share_the_first_assignment(world):
    configure(world, delay="30s")
    join(world, "a")
    assert shares(world, 20) == {}
    assert deferred(world) == ("starting", 12)
    join(world, "b")
    assert shares(world, 11) == {"a": 6, "b": 6}
    join(world, "c")
    assert shares(world, 20) == {"a": 6, "b": 6}
    assert deferred(world) == ("delayed", 4)
    assert shares(world, 11) == {"a": 4, "b": 4, "c": 4}


def test_moves_keep_to_the_budget(world):
    configure(world, maxMoves=4, every="1m")
    join(world, "a")
    shares(world)
    join(world, "b")
    assert shares(world) == shares(world, 50) == {"a": 8, "b": 4}
    assert deferred(world) == ("pacing", 2)
    assert shares(world, 11) == {"a": 6, "b": 6}


def test_a_freeze_allows_failover_and_the_plan_shows_its_end(world):
    configure(world, freeze=True)
    join(world, "a", "b")
    shares(world)
    join(world, "c")
    assert shares(world, 3_600) == {"a": 6, "b": 6}
    world.raft.apply(RouterCommand.DeregisterSidecar(sidecar_id="b"))
    assert shares(world) == {"a": 6, "c": 6}
    join(world, "d")
    forecast = Forecast(RouterState.of(world.state.records()), world.raft.now_ms)
    configure(world, maxMoves=1, delay="1h")
    new = world.state.pipelines[P]
    update = RouterCommand.UpdatePipeline(pipeline_id=P, manifest=new.manifest, digest=new.digest)
    (found,) = forecast.after([update])
    assert sum(len(move.names) for move in found.stages[0].partitions) == 4
    ((place, policy, before, after),) = found.policies
    assert (place, policy, before[:6]) == ("src", "rebalance", "frozen")
    assert "1 at a time" in after


@pytest.mark.long
@pytest.mark.parametrize("seed", range(10))
def test_churn_leaves_no_partition_unread_and_ends_balanced(world, seed):
    random, live = Random(seed), {"first"}
    configure(world, delay="20s", maxMoves=2, every="10s")
    join(world, "first")
    shares(world, 21)
    for step in range(30):
        before = world.readers()
        if len(live) > 1 and random.random() < 0.45:
            live.remove(gone := random.choice(sorted(live)))
            leave = random.choice([RouterCommand.DeregisterSidecar, RouterCommand.DrainSidecar])
            world.raft.apply(leave(sidecar_id=gone))
        else:
            live.add(f"s{step}")
            join(world, f"s{step}")
        assert shares(world, random.randint(0, 15)).keys() <= live
        now = world.readers()
        assert sum(owner in live and now[name] != owner for name, owner in before.items()) <= 2
    final = [shares(world, 21) for _ in range(7)][-1]
    assert max(final.values()) - min(final[one] for one in live) <= 1


@pytest.mark.parametrize(
    ("stage", "message"),
    [
        ({"sink": "a", "rebalance": {}}, "only in source stages"),
        ({"source": "a", "rebalance": {"maxMoves": 0}}, "maxMoves"),
        ({"source": "a", "autoscale": {"max": 2}}, "a source cannot have autoscale"),
        ({"sink": "a", "autoscale": {"min": 3, "max": 2}}, "min must not be greater"),
    ],
)
def test_invalid_policies_are_rejected(world, stage, message):
    with pytest.raises(DocumentRefused, match=message):
        world.pipeline(stages=[{"id": "a", **stage}])
