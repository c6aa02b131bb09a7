"""A pipeline waits unless it gives its services the order and offsets that they need."""

from __future__ import annotations

import pytest

from conveyor_raft.router import PipelinePhase


def branches(**orders: str) -> dict:
    """Return a spec in which `src` feeds `out` through `mid`, and `log` directly."""
    kinds = {"src": "source", "mid": "transform", "out": "sink", "log": "sink"}
    ways = [("src", "mid"), ("mid", "out"), ("src", "log")]
    return {
        "stages": [{"id": name, kind: name} for name, kind in kinds.items()],
        "edges": [{"from": a, "to": b, "order": orders.get(b, "none")} for a, b in ways],
    }


@pytest.mark.parametrize(
    ("needy", "orders", "unordered"),
    [
        ("sink:out", {"out": "key"}, "src->mid"),
        ("sink:out", {"mid": "partition", "out": "key"}, ""),
        ("source:src", {"mid": "key"}, "mid->out, src->log"),
        ("source:src", {"mid": "key", "out": "key", "log": "partition"}, ""),
    ],
)
def test_every_edge_on_the_way_must_be_ordered(
    world, needy: str, orders: dict, unordered: str
) -> None:
    world.sidecar("a", *sorted({"source:src", "transform:mid", "sink:out", "sink:log"} - {needy}))
    world.sidecar("b", needy, needs_order=True)
    world.pipeline(**branches(**orders))
    world.settle()
    phase, reason = world.phase()
    assert phase is (PipelinePhase.PENDING if unordered else PipelinePhase.RUNNING)
    assert reason.rpartition(" for ")[2] == unordered
    assert bool(world.readers()) is not bool(unordered)


def test_key_order_is_not_enough_for_a_source_that_needs_partition_order(world) -> None:
    world.sidecar("a", "transform:mid", "sink:out", "sink:log")
    world.sidecar("b", "source:src", needs_order=True, needs_partition_order=True)
    world.pipeline(**branches(mid="partition", out="key", log="partition"))
    world.settle()
    assert world.phase()[1].endswith("Set `order: partition` under `edges` for mid->out")
    assert not world.readers()


def test_an_edit_that_drops_the_order_stops_a_running_pipeline(world) -> None:
    world.sidecar("a", "transform:mid", "sink:out", "sink:log")
    world.sidecar("b", "source:src", needs_order=True)
    for edit, (last, reader) in enumerate([("key", "b"), ("none", ""), ("key", "b")]):
        world.pipeline(update=edit > 0, **branches(mid="key", out=last, log="key"))
        world.settle()
        assert world.readers() == {"0": reader}


def test_a_running_pipeline_stops_when_its_source_loses_stable_offsets(world) -> None:
    world.sidecar("a", "source:src", stable_offsets=True)
    world.sidecar("b", "sink:out", needs_stable_offsets=True)
    world.pipeline(source="src", sink="out")
    world.settle()
    assert world.phase() == (PipelinePhase.RUNNING, "")
    world.sidecar("a", "source:src")
    world.settle()
    assert world.phase()[0] is PipelinePhase.PENDING
    assert "needs stable offsets" in world.phase()[1]
    assert "source 'src' has none" in world.phase()[1]
