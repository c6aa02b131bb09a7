"""The topology of an exactly-once pipeline can change only while no record is in flight."""

from __future__ import annotations

import pytest

from conveyor_raft.router import PipelinePhase, RouterCommand
from conveyor_registry import parsed_pipeline
from conveyor_registry.core.changed_ways import reason_against
from conveyor_registry.model import Pipeline

P = "default/p"
EXACTLY = {"delivery": "exactly-once"}
STAGES = {"source": "src", "steps": ["mid"], "sink": "out"}
OTHERS = {"source": "src", "sink": "out"}


def document(**spec) -> Pipeline:
    return Pipeline.of(
        {
            "apiVersion": "conveyor/v1",
            "kind": "Pipeline",
            "metadata": {"name": "p"},
            "spec": spec,
        }
    )


def refused(world, **spec) -> bool:
    return bool(reason_against(world.state, world.state.pipelines[P], document(**spec)))


@pytest.fixture
def running(world):
    world.pipeline(**EXACTLY, **STAGES)
    assert not refused(world, **EXACTLY, **OTHERS)  # It has not read anything yet.
    world.sidecar("a", "source:src", stable_offsets=True)
    world.sidecar("b", "transform:mid")
    world.sidecar("c", "sink:out", transactional=True)
    world.settle()
    assert world.phase() == (PipelinePhase.RUNNING, "")
    return world


def test_one_that_waits_for_its_source_has_read_nothing(world) -> None:
    """A pipeline that never had a source may change, although its end of input is recorded."""
    world.pipeline(**STAGES)
    world.sidecar("b", "transform:mid", hears_of_end=True)
    world.settle()
    assert world.readers("mid")
    assert not refused(world, **EXACTLY, **OTHERS)


def test_a_running_one_keeps_its_stages(running) -> None:
    """Only the topology is fixed, and only if the old or the new version is exactly-once."""
    assert refused(running, **EXACTLY, **OTHERS)
    assert refused(running, **OTHERS)
    assert not refused(running, **EXACTLY, **STAGES, enabled=False)
    assert not refused(running, **STAGES)
    running.pipeline(update=True, **STAGES)
    assert not refused(running, **OTHERS)
    assert refused(running, **EXACTLY, **OTHERS)


@pytest.mark.parametrize("drained", [True, False])
def test_a_stopped_one_may_change_if_it_was_drained(running, drained: bool) -> None:
    """Unacknowledged records are redelivered along their old route, so that route must remain."""
    running.raft.apply(RouterCommand.DisablePipeline(pipeline_id=P))
    running.settle()
    if drained:
        running.drained |= {(P, one) for one in "abc"}
    else:
        running.raft.now_ms += 25_000
    running.settle()
    assert running.phase()[0] is PipelinePhase.STOPPED
    assert refused(running, **EXACTLY, **OTHERS) is not drained
    assert parsed_pipeline(running.state.pipelines[P].manifest).delivery == "exactly-once"


@pytest.mark.parametrize("lost", ["a", "abc"])
def test_a_pause_without_the_source_drains_nothing(running, lost) -> None:
    for sidecar in lost:
        running.raft.apply(RouterCommand.DeregisterSidecar(sidecar_id=sidecar))
    running.settle()
    running.raft.apply(RouterCommand.DisablePipeline(pipeline_id=P))
    running.settle()
    assert running.phase()[0] is PipelinePhase.STOPPED
    assert refused(running, **EXACTLY, **OTHERS)
    assert not refused(running, **EXACTLY, **STAGES)
