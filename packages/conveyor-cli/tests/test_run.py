"""When `conveyor run` restarts a process, reopens a partition, and stops waiting."""

import random

import pytest

from conveyor_cli.dev.progress import Progress
from conveyor_cli.dev.reopening import finished_partitions, plan_reopening
from conveyor_grpc.wire.admin_pb2 import PipelineStatusResponse
from conveyor_sdk.wire.info_pb2 import ServiceDescription


def running() -> PipelineStatusResponse:
    """Return the status of a pipeline with the source `in`."""
    status = PipelineStatusResponse(summary={"enabled": True, "phase": "Running"})
    status.stages.add(stage="in", kind="Source").instances.add()
    return status


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("bounded", [True, False])
def test_only_a_bounded_pipeline_without_progress_stalls(seed: int, bounded: bool) -> None:
    """Intermittent failures add up, as those of a crashing service must."""
    draw, status, progress = random.Random(seed), running(), Progress(10)
    position, stalls = status.positions.add(stage="in", partition="0"), []
    for now in range(300):
        status.stages[0].total.unread = int(draw.random() < 0.7)
        position.ordinal = min(now, 150) // 5
        progress.observe(status, {"in": ServiceDescription(bounded=bounded)}, now)
        stalls.append(progress.stall)
        assert not progress.is_done
    assert (any(stalls[:160]), any(stalls)) == (False, bounded)


def test_only_partitions_that_can_continue_are_reopened() -> None:
    """A partition without a position would be read twice, and a missing one would never finish."""
    status = running()
    for name in ("grown", "gone"):
        status.positions.add(stage="in", partition=name, finished=True, ordinal=2, position=b"2")
    status.positions.add(stage="in", partition="empty", finished=True)
    status.positions.add(stage="in", partition="0", finished=True, ordinal=2)
    earlier = finished_partitions(status)
    source = ServiceDescription(partitions=["grown", "empty", "0", "new"])
    plan = plan_reopening(status, {"in": source}, earlier, replay=False)
    assert [one.partition for one in plan.seeks["in"]] == ["grown", "empty"]
    assert (plan.has_new, len(plan.warnings), plan.error) == (True, 1, "")
    single = {"in": ServiceDescription()}
    assert "--replay" in plan_reopening(status, single, earlier, replay=False).error
    assert plan_reopening(status, single, earlier, replay=True).seeks


def test_an_open_circuit_breaker_stalls_a_run_although_it_releases_dead_letters() -> None:
    """Otherwise a broken handler would keep the run alive for days."""
    status, progress = running(), Progress(10)
    status.stages[0].policies.add(policy="circuitBreaker", state="open", message="no API key")
    position = status.positions.add(stage="in", partition="0")
    for now in range(11):
        position.ordinal = now
        progress.observe(status, {"in": ServiceDescription(bounded=True)}, now)
    assert "no API key" in progress.stall
