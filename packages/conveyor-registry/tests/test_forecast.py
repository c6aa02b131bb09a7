"""A forecast matches what then happens, and does not modify the state."""

from __future__ import annotations

from typing import Any

import pytest

from conveyor_raft.router import PipelinePhase, RouterCommand, RouterState
from conveyor_registry.forecast import Forecast, Move, PipelineForecast
from conveyor_registry.model import Pipeline

C = RouterCommand
STAGES = (
    {"id": "src", "source": "src"},
    {"id": "mid", "transform": "mid", "parallelism": 2},
    {"id": "out", "sink": "out", "parallelism": 1},
)


def moves(one: PipelineForecast) -> bool:
    """Return whether the forecast predicts any change to the pipeline."""
    changed = one.phase_before is not one.phase_after or bool(one.repeated)
    return changed or any(stage.instances or stage.partitions for stage in one.stages)


def document(*stages: dict[str, Any], name: str = "p", enabled: bool = True) -> Pipeline:
    spec = {"stages": stages or STAGES, "enabled": enabled}
    metadata = {"name": name}
    return Pipeline.of(
        {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": metadata, "spec": spec}
    )


def put(world: Any, wanted: Pipeline) -> RouterCommand:
    command = C.UpdatePipeline if wanted.id in world.state.pipelines else C.CreatePipeline
    return command(
        pipeline_id=wanted.id,
        manifest=wanted.canonical(),
        digest=wanted.digest,
        enabled=wanted.enabled,
    )


def owners(state: RouterState) -> dict[object, object]:
    """Return the owners of instances and partitions, and the phase of each pipeline."""
    runs = {key: (row.sidecar_id, row.service_id) for key, row in state.instances.items()}
    reads = {key: (row.index, row.sidecar_id) for key, row in state.partitions.items()}
    phases = {key: (row.phase, row.reason) for key, row in state.pipelines.items()}
    return {"runs": runs, "reads": reads, "phases": phases}


def forecast(world: Any, *commands: RouterCommand) -> dict[str, PipelineForecast]:
    """Forecast the commands, apply them, and check that the results agree."""
    before = world.state.to_bytes()
    copy = RouterState.of(world.state.records())
    found = Forecast(copy, world.raft.now_ms).after(commands)
    assert world.state.to_bytes() == before
    for command in commands:
        world.raft.apply(command)
    world.busy = True  # Departing instances are first told to drain, and then finish.
    world.settle()
    world.busy = False
    world.drained = {(one, sidecar) for one in world.state.pipelines for sidecar in "abcd"}
    world.settle()
    assert owners(copy) == owners(world.state)
    return {one.pipeline_id: one for one in found}


@pytest.fixture
def running(world: Any) -> Any:
    """Return a world with pipeline `p` on the sidecars a, b and c."""
    world.sidecar("a", "source:src", partitions=("0", "1"))
    world.sidecar("b", "transform:mid", "sink:out")
    world.sidecar("c", "transform:mid", "sink:out")
    world.raft.apply(put(world, document()))
    world.settle()
    return world


def test_a_new_pipeline_starts(running: Any) -> None:
    """The forecast lists each stage's instances, and the source starts from the beginning."""
    (found,) = forecast(running, put(running, document(name="q"))).values()
    assert (found.phase_before, found.phase_after) == (None, PipelinePhase.RUNNING)
    source, mid, out = found.stages
    assert source.instances == (Move("", "a", ("0",)),)
    assert source.partitions == (Move("", "a", ("0", "1")),)
    assert source.from_start == 2
    assert [(move.before, move.after) for move in mid.instances] == [("", "b"), ("", "c")]
    assert (out.before, out.after) == (0, 1)
    assert moves(found)


def test_a_missing_service_is_waited_for(running: Any) -> None:
    """The forecast gives the planner's reason, including the suggested name."""
    stages = (STAGES[0], {"id": "mid", "transform": "mdi"}, STAGES[2])
    (found,) = forecast(running, put(running, document(*stages, name="q"))).values()
    assert found.phase_after is PipelinePhase.PENDING
    assert "no Transform named 'mdi' is registered; the nearest" in found.reason


def test_fewer_instances_stop_in_order(running: Any) -> None:
    """A surplus instance drains, so no record is redelivered."""
    stages = (STAGES[0], {**STAGES[1], "parallelism": 1}, STAGES[2])
    (found,) = forecast(running, put(running, document(*stages))).values()
    assert [(one.before, one.after) for one in found.stages] == [(1, 1), (2, 1), (1, 1)]
    (stopped,) = found.stages[1].instances
    assert stopped.after == ""
    assert found.repeated == ""
    assert not found.stages[0].instances
    assert not found.stages[0].partitions


def test_what_makes_records_come_again(running: Any) -> None:
    """A new topology or service causes redelivery; a new retry policy does not."""
    retried = ({**STAGES[0]}, {**STAGES[1], "retry": {"attempts": 3}}, STAGES[2])
    (found,) = forecast(running, put(running, document(*retried))).values()
    assert not moves(found)
    running.sidecar("d", "transform:other")
    running.settle()
    other = (STAGES[0], {"id": "mid", "transform": "other"}, STAGES[2])
    (found,) = forecast(running, put(running, document(*other))).values()
    assert found.repeated == "'mid' will run on other service instances"
    absent = (STAGES[0], {"id": "mid", "transform": "absent"}, STAGES[2])
    (found,) = forecast(running, put(running, document(*absent))).values()
    assert found.repeated == "'mid' will run on other service instances"
    (found,) = forecast(running, put(running, document(STAGES[0], STAGES[2]))).values()
    assert found.repeated == "its stages or edges change"
    assert [one.stage for one in found.stages] == ["src", "out", "mid"]


def test_a_deleted_pipeline_ends_and_others_stay(running: Any) -> None:
    """The forecast of a deletion mentions only the deleted pipeline."""
    running.raft.apply(put(running, document(name="q")))
    running.settle()
    found = forecast(running, C.DeletePipeline(pipeline_id="default/p"))
    assert found.keys() == {"default/p"}
    assert found["default/p"].phase_after is None
    assert all(one.after == 0 for one in found["default/p"].stages)


def test_what_happens_anyway_is_not_told(running: Any) -> None:
    """The forecast omits moves that a draining sidecar would cause anyway."""
    running.raft.apply(C.DrainSidecar(sidecar_id="b"))
    retried = (STAGES[0], {**STAGES[1], "retry": {"attempts": 3}}, STAGES[2])
    (found,) = forecast(running, put(running, document(*retried))).values()
    assert not moves(found)
