"""Routing policies beside older sidecars and standby instances."""

from unittest.mock import Mock

import pytest

from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire.sidecar_pb2 import RegisterSidecarRequest, StageCounters
from conveyor_router.sidecars.stage_load import LoadSampler

pytestmark = pytest.mark.asyncio


async def register(cluster, name, **fields):
    services = [cluster.local(name, "source", "in"), cluster.local(name, "sink", "out")]
    await cluster.sidecars.register_sidecar(
        RegisterSidecarRequest(
            sidecar_id=name, boot_id="1", endpoint=f"{name}:9091", services=services, **fields
        )
    )


async def apply(cluster, **keys):
    stages = [{"id": "in", "source": "in"}, {"id": "out", "sink": "out", **keys}]
    (result,) = (await cluster.admin.apply([cluster.pipeline("p", stages=stages)])).documents
    await cluster.leader.plan()
    return result


async def test_a_policy_is_rejected_until_the_sidecars_can_read_it(cluster):
    await register(cluster, "a", version="0.2.0")
    await apply(cluster)
    assert (await apply(cluster, timeout="5s")).outcome == wire.APPLY_OUTCOME_UPDATED
    result = await apply(cluster, rateLimit="40/s")
    assert result.outcome == wire.APPLY_OUTCOME_REFUSED
    assert "upgrade a first" in result.problems[0].message
    await register(cluster, "a", version="0.3.0")
    assert (await apply(cluster, rateLimit="40/s")).outcome == wire.APPLY_OUTCOME_UPDATED


@pytest.mark.parametrize(("weights", "load"), [("10", (1, 1)), ("11", (2, 0.5)), ("00", (2, 0.5))])
async def test_an_idle_standby_does_not_hide_the_load_from_the_autoscaler(cluster, weights, load):
    for name, weight in zip("ab", weights, strict=True):
        await register(cluster, name, labels={"weight": weight})
    await apply(cluster)
    state, counters = await cluster.leader.state(), Mock()
    status = wire.PipelineStatusResponse(
        pipeline="default/p",
        summary={"phase": "Running"},
        stages=[{"stage": "out"}],
        edges=(await cluster.admin.pipeline_status("p")).edges,
    )
    sampler = LoadSampler(counters, "out")
    for now_ms in (0, 1_000):
        counters.report.return_value = Mock(boot_id="1", heard_ms=now_ms)
        counters.at = lambda name, *_, ms=now_ms: StageCounters(busy_ms=ms if name == "a" else 0)
        sample = sampler.sample(state, state.pipelines["default/p"], status)
    assert (sample.replicas, sample.utilization) == load
