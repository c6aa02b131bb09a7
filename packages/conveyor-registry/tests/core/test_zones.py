"""The planner follows zones and weights, and falls back if a zone has no instance."""

from collections import Counter

import pytest

from conveyor_raft.router import RouterCommand

PARTITIONS = ("eu-0", "eu-1", "us-0", "us-1")


def start(world, weight="1", **source):
    world.sidecar("sink", "sink:out")
    world.sidecar("a", "source:src", partitions=PARTITIONS, labels={"zone": "a"})
    world.sidecar("b", "source:src", partitions=PARTITIONS, labels={"zone": "b", "weight": weight})
    world.pipeline(stages=[{"id": "src", "source": "src", **source}, {"id": "out", "sink": "out"}])
    world.settle()


@pytest.mark.parametrize(("weight", "share"), [("3", 3), ("0", 0), ("heavy", 2)])
def test_partitions_follow_the_weight_label(world, weight, share):
    start(world, weight)
    assert Counter(world.readers().values())["b"] == share


@pytest.mark.parametrize(
    ("policy", "readers"),
    [
        ({"zones": ["b"]}, "bbbb"),
        ({"zones": ["unknown"]}, "aabb"),
        ({"partitionZones": {"*": "a", "eu-*": "b", "eu-1": "a"}}, "baaa"),
        ({"zones": ["b"], "partitionZones": {"us-0": "a", "us-1": "unknown"}}, "bbab"),
    ],
)
def test_partitions_are_read_in_their_zone_while_it_has_an_instance(world, policy, readers):
    start(world, loadBalancing=policy)
    assert world.readers() == dict(zip(PARTITIONS, readers, strict=True))
    world.raft.apply(RouterCommand.DeregisterSidecar(sidecar_id="b"))
    world.settle()
    assert world.readers() == dict.fromkeys(PARTITIONS, "a")


def test_a_new_instance_is_placed_in_a_listed_zone(world):
    start(world, parallelism=1, loadBalancing={"zones": ["b"]})
    assert world.readers() == dict.fromkeys(PARTITIONS, "b")
