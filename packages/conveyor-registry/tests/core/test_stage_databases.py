"""A stage of an exactly-once pipeline keeps its database."""

from __future__ import annotations

import pytest

from conveyor_raft.router import PartitionSeek, PipelinePhase, RouterCommand, RouterState
from conveyor_registry.core.stage_databases import databases_given_up, required_databases

C = RouterCommand
P = "default/p"


def spec(delivery: str = "exactly-once", **of_mid: str) -> dict:
    stages = [
        {"id": "src", "source": "src"},
        {"id": "clock", "source": "clock"},
        {"id": "mid", "transform": "mid", **of_mid},
        {"id": "out", "sink": "out"},
    ]
    ways = [("src", "mid"), ("clock", "mid"), ("mid", "out")]
    edges = [{"from": one, "to": other} for one, other in ways]
    return {"delivery": delivery, "stages": stages, "edges": edges}


def start(world, sidecar_id: str, database: str, name: str = "mid") -> None:
    """Register an instance of the transform or of the sink, and plan."""
    offer = {
        "service_id": f"{sidecar_id}/1/{name}",
        "service_name": name,
        "service_type": "Transform" if name == "mid" else "Sink",
        "endpoint": "127.0.0.1:1",
        "transactional": True,
        "database": database,
    }
    endpoint = f"{sidecar_id}:9091"
    world.raft.apply(C.RegisterSidecar(sidecar_id=sidecar_id, endpoint=endpoint, services=[offer]))
    world.settle()


def stop(world, sidecar_id: str) -> None:
    world.raft.apply(C.DeregisterSidecar(sidecar_id=sidecar_id))
    world.settle()


def runners(world, stage: str = "mid") -> list[str]:
    return sorted(sidecar for sidecar, _ in world.owners(stage).values())


def seek(world, source: str, ordinal: int = 0, *, restored: bool = False) -> None:
    seeks = [PartitionSeek(partition="0", position=b"p" if ordinal else None, ordinal=ordinal)]
    also = databases_given_up(
        world.state, world.state.pipelines[P], source, seeks, restored=restored
    )
    read_on = C.SeekPartitions(pipeline_id=P, stage=source, partitions=seeks)
    world.raft.apply(C.Batch(commands=(*also, read_on)))
    world.settle()


@pytest.fixture
def running(world):
    """Return a running pipeline in which both sources have committed positions."""
    world.pipeline(**spec())
    world.sidecar("sources", "source:src", "source:clock", stable_offsets=True)
    start(world, "m", "db-m@1")
    start(world, "o", "db-o", "out")
    for source in ("src", "clock"):
        seek(world, source, 10)
    assert world.phase() == (PipelinePhase.RUNNING, "")
    return world


@pytest.fixture
def lost(running):
    """Return a pipeline whose transform and sink have restarted with other databases."""
    start(running, "m", "db-new@1")
    start(running, "o", "db-empty", "out")
    return running


def test_instances_with_other_databases_are_left_out(running) -> None:
    """Only instances with the recorded database, or with none, run, even if they are fewer."""
    for sidecar_id, database in {"a": "db-a", "b": "db-a", "c": "db-m@1", "d": ""}.items():
        start(running, sidecar_id, database)
    assert runners(running) == ["c", "d", "m"]
    assert running.phase()[1].startswith(
        "stage 'mid' leaves out instances without its database db-m: a/1/mid has db-a, b/1/mid"
    )


def test_one_copy_of_a_file_is_used_at_a_time(running) -> None:
    """A copy of the database is used only after the original is gone, as when a disk moves."""
    start(running, "a", "db-m@2")
    assert runners(running) == ["m"]
    assert "a/1/mid has a copy of it" in running.phase()[1]
    stop(running, "m")
    assert (runners(running), running.phase()[1]) == (["a"], "")


def test_after_a_pause_no_copy_is_guessed(running) -> None:
    """After a pause the stage waits instead of choosing a copy, because one may be stale."""
    start(running, "a", "db-m@2")
    running.raft.apply(C.DisablePipeline(pipeline_id=P))
    running.drained.update((P, sidecar_id) for sidecar_id in ("sources", "m", "o"))
    running.settle()
    assert running.phase()[0] is PipelinePhase.STOPPED
    running.raft.apply(C.EnablePipeline(pipeline_id=P))
    running.settle()
    assert not runners(running)
    assert "several copies of its database db-m" in running.phase()[1]
    stop(running, "a")
    assert runners(running) == ["m"]


def test_a_rolling_update_to_an_empty_disk_holds_the_stage_up(running) -> None:
    start(running, "a", "db-a")
    running.raft.apply(C.DrainSidecar(sidecar_id="m"))
    running.settle()
    assert runners(running) == ["m"]
    stop(running, "m")
    assert not runners(running)
    start(running, "b", "db-m@1")
    assert runners(running) == ["b"]


def test_the_reason_says_what_is_lost_and_how_to_go_on(lost) -> None:
    """The reason lists recovery options by stage, and survives a pause and a snapshot.

    It does not suggest a checkpoint for a sink, because checkpoints do not contain sinks.
    """
    lost.raft.apply(C.DisablePipeline(pipeline_id=P))
    lost.drained.add((P, "sources"))
    lost.settle()
    assert lost.phase()[0] is PipelinePhase.STOPPED
    lost.raft.apply(C.EnablePipeline(pipeline_id=P))
    lost.settle()
    assert not runners(lost)
    of_mid, of_out = lost.phase()[1].split("; stage 'out'")
    assert of_mid.startswith("stage 'mid' waits for its database db-m")
    for words in ("m/1/mid has db-new", "checkpoint restore", "seek --to start", "Database: db-m"):
        assert words in of_mid
    assert "abandonDatabase: db-o" in of_out
    assert "checkpoint" not in of_out
    again = RouterState.from_bytes(lost.state.to_bytes())
    assert again.pipelines[P].databases == {"mid": "db-m", "out": "db-o"}


def test_it_goes_on_when_all_its_sources_begin_anew(lost) -> None:
    seek(lost, "src", 3)
    seek(lost, "clock")
    assert not runners(lost)
    before = lost.owners("clock")
    seek(lost, "src")
    assert lost.owners("clock")[0][1] > before[0][1], "what has waited there is dropped"
    assert (runners(lost), runners(lost, "out"), lost.phase()[1]) == (["m"], ["o"], "")


def test_a_restored_transform_goes_on_and_a_sink_does_not(lost) -> None:
    seek(lost, "src", 3, restored=True)
    assert (runners(lost), runners(lost, "out")) == (["m"], [])


def test_no_seek_takes_a_stage_from_a_database_that_is_there(running) -> None:
    for sidecar_id in "ab":
        start(running, sidecar_id, "db-a")
    for source in ("src", "clock"):
        seek(running, source)
    running.raft.apply(C.DrainSidecar(sidecar_id="m"))
    seek(running, "src", 3, restored=True)
    assert runners(running) == ["m"]


def test_a_database_is_abandoned_once(lost) -> None:
    """A leftover `abandonDatabase` accepts neither a later loss nor the old database."""
    lost.pipeline(update=True, **spec(abandonDatabase="db-m"))
    lost.settle()
    assert runners(lost) == ["m"]
    start(lost, "m", "db-third")
    start(lost, "a", "db-m@1")
    assert not runners(lost)
    assert "its database db-new" in lost.phase()[1]
    assert "a/1/mid has the abandoned database db-m" in lost.phase()[1]


def test_a_pipeline_that_promises_less_takes_any(lost) -> None:
    """At-least-once accepts any database; a return to exactly-once picks the most common one."""
    lost.pipeline(update=True, **spec("at-least-once"))
    start(lost, "a", "db-a")
    start(lost, "n", "db-new@1")
    assert runners(lost) == ["a", "m", "n"]
    assert not required_databases(lost.state.pipelines[P])
    lost.pipeline(update=True, **spec())
    lost.settle()
    assert runners(lost) == ["m", "n"]


def test_a_database_that_is_away(world) -> None:
    """A stage waits until its database is known, and none is recorded before the pipeline runs."""
    world.pipeline(**spec())
    start(world, "o", "db-first", "out")
    world.sidecar("sources", "source:src", "source:clock", stable_offsets=True)
    start(world, "m", "?")
    waits = "stage 'mid' waits for a database: m/1/mid has not connected to its database yet"
    assert world.phase() == (PipelinePhase.PENDING, waits)
    start(world, "o", "db-o", "out")
    start(world, "m", "db-m")
    start(world, "a", "?")
    assert (runners(world), runners(world, "out")) == (["m"], ["o"])
    stop(world, "a")
    before = world.owners("mid")
    start(world, "m", "?")
    assert (world.owners("mid"), world.phase()[1]) == (before, "")
