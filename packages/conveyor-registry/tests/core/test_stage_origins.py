"""A source's positions are used only for the input that they belong to."""

from __future__ import annotations

import pytest

from conveyor_raft.router import PartitionSeek, PipelinePhase, RouterCommand

P = "default/p"


def read(world, origin: str, *partitions: str, sidecar: str = "a") -> None:
    world.sidecar(sidecar, "source:src", origin=origin, partitions=partitions, bounded=True)
    world.settle()


@pytest.fixture
def reading(world):
    world.pipeline(source="src", sink="out")
    world.sidecar("o", "sink:out")
    read(world, "orders", "0", "1")
    assert world.state.pipelines[P].origins == {"src": "orders"}
    return world


def test_another_input_waits_until_the_first_is_back(reading) -> None:
    reading.finish("0")
    read(reading, "refunds", "0", "1")
    assert reading.readers() == {"0": "", "1": ""}
    assert "`conveyor seek p -n default --stage src --to start`" in reading.phase()[1]
    assert "(it was orders, and is now refunds)" in reading.phase()[1]
    read(reading, "orders", "0", "1")
    assert (reading.phase()[1], reading.readers()["1"]) == ("", "a")


def test_an_instance_with_another_input_is_left_out(reading) -> None:
    read(reading, "refunds", "0", "1", sidecar="b")
    assert reading.readers() == {"0": "a", "1": "a"}
    assert "leaves out instances that do not read orders" in reading.phase()[1]


def test_a_source_that_reports_no_origin_is_not_excluded(reading) -> None:
    reading.finish("0")
    read(reading, "", "0", "1")
    assert (reading.readers()["1"], reading.state.pipelines[P].origins) == ("a", {"src": "orders"})


def test_without_positions_another_input_gets_new_record_ids(reading) -> None:
    """A sink that deduplicates would otherwise drop its first records."""
    read(reading, "refunds", "0", "1")
    assert reading.state.pipelines[P].origins == {"src": "refunds"}
    assert all(row.replay_term and row.owned for row in reading.state.partitions_of(P))


def test_partitions_of_the_previous_input_do_not_delay_completion(reading) -> None:
    reading.finish("0")
    read(reading, "refunds", "x")
    seeks = [PartitionSeek(partition=name) for name in "01"]
    reading.raft.apply(RouterCommand.SeekPartitions(pipeline_id=P, stage="src", partitions=seeks))
    reading.settle()
    assert reading.readers() == {"0": "", "1": "", "x": "a"}
    reading.finish("x")
    reading.settle()
    assert reading.phase()[0] is PipelinePhase.COMPLETED
