"""Which schedules the routers accept, and what older routers and sidecars see of them."""

from pathlib import Path

import pytest

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import RefusedError
from conveyor_grpc.wire.admin_pb2 import PipelineStatusResponse
from conveyor_operations.checkpoints.pause import PipelinePause, ScheduledPause
from conveyor_operations.errors import UnavailableError
from conveyor_operations.pipelines.pausing import OtherPauseError, enable
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_operations.pipelines.single_documents import apply_one
from conveyor_raft.router import PipelineRecord, RouterCommand, RouterState, level_of
from conveyor_registry.core.stage_databases import HAS_COPY
from conveyor_registry.core.stage_storage import manifest_for_sidecars
from conveyor_registry.model import DocumentRefused, Pipeline
from conveyor_router.duties.checkpoints.locations import CheckpointLocations
from conveyor_router.testing import router_cluster

LISTED = CheckpointLocations(["s3://all/prod/", "s3://{namespace}/x", "saved"], Path("/srv"))


def pipeline(**checkpoints: str) -> Pipeline:
    spec = {"source": "a", "sink": "b", "checkpoints": checkpoints or None}
    return Pipeline.of(
        {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": {"name": "p"}, "spec": spec}
    )


def test_allowed_locations() -> None:
    found = [LISTED.resolve(to, "shop") for to in (None, "s3://shop/x/", "./saved/")]
    assert found == ["s3://all/prod", "s3://shop/x", "/srv/saved"]
    assert CheckpointLocations(base=Path("/srv")).resolve(None, "shop") == "/srv/checkpoints"


@pytest.mark.parametrize(
    "to", ["s3://all/prod/bank", "s3://all/prod?region=x", "s3://bank/x", "saved/..", "saved2"]
)
def test_other_locations_are_rejected(to: str) -> None:
    with pytest.raises(ValueError, match="do not allow"):
        LISTED.resolve(to, "shop")


@pytest.mark.parametrize("to", ["gs://a", "s3:/a", "s3://k:s@a", "s3://a?key=1", "s3://a#b", "~/a"])
def test_malformed_locations_are_rejected(to: str) -> None:
    with pytest.raises(DocumentRefused, match="must be s3://BUCKET/PREFIX"):
        pipeline(every="1h", to=to)


def test_warnings() -> None:
    assert not [*LISTED.problems(pipeline(every="1h"), 3)]
    shared, idle = LISTED.problems(pipeline(every="1m", to="saved"), 3)
    assert "all routers must share" in shared.message
    assert "idleTimeout" in idle.message


def test_earlier_releases_never_receive_the_key() -> None:
    document = pipeline(every="1h")
    stored = {
        "pipeline_id": document.id,
        "manifest": document.canonical(),
        "digest": document.digest,
    }
    assert level_of(RouterCommand.CreatePipeline(**stored), RouterState()) == 3
    assert manifest_for_sidecars(PipelineRecord(version=1, **stored)) == pipeline().canonical()


def test_a_changed_or_stalled_pipeline_is_not_paused() -> None:
    status = PipelineStatusResponse(
        version=4, summary={"enabled": True, "phase": "Running", "incarnation": 1}
    )
    ScheduledPause("", 1, 4).check(status, 20)
    for other in (ScheduledPause("", 2, 4), ScheduledPause("", 1, 3)):
        with pytest.raises(UnavailableError, match="changed or stopped"):
            other.check(status, 20)
    status.stages.add(stage="b").total.oldest_open_ms = 21_000
    with pytest.raises(UnavailableError, match="in flight at stage b"):
        ScheduledPause("", 1, 4).check(status, 20)


def test_a_pipeline_that_would_not_restart_is_not_paused() -> None:
    status = PipelineStatusResponse(summary={"enabled": True, "phase": "Running"})
    pause, sink = ScheduledPause("", 0, 0), status.stages.add(stage="b", kind="Sink")
    with pytest.raises(UnavailableError, match="would not restart"):
        pause.check(status, 20)
    sink.instances.add()
    pause.check(status, 20)
    status.summary.reason = f"stage 'b' leaves out instances without its database: c {HAS_COPY}"
    with pytest.raises(UnavailableError, match="would not restart"):
        pause.check(status, 20)


@pytest.mark.asyncio
async def test_an_operator_can_always_pause() -> None:
    """Neither a withdrawn location nor a checkpoint that starts just then undoes the pause."""
    async with router_cluster() as (router,), LeaderChannel([router.address]) as channel:
        client = RouterAdminClient(channel)
        router.plane.checkpoints.locations = LISTED
        await apply_one(client, pipeline(every="1h").canonical(), "rejected")
        router.plane.checkpoints.locations = CheckpointLocations(is_local=False)
        with pytest.raises(RefusedError, match="CONVEYOR_CHECKPOINTS__LOCATIONS"):
            await apply_one(client, pipeline(every="2h").canonical(), "rejected")
        late = PipelinePause(client, PipelineRef("default", "p"), await client.pipeline_status("p"))
        await enable(client, "default", "p", enabled=False)
        with pytest.raises(OtherPauseError):
            await late.pause()
        await late.resume()
        assert not (await client.pipeline_status("p")).summary.enabled
