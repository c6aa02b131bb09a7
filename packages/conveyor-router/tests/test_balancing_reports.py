"""Zones and weights that cannot take effect are reported."""

import pytest

from conveyor_raft.router import RouterCommand, ServiceOffer, ServiceType
from conveyor_registry import plan
from conveyor_registry.model import Pipeline
from conveyor_registry.testing import InProcessRaft
from conveyor_router.operators.balancing_reports import balancing_reports


@pytest.mark.parametrize(
    ("weights", "policy", "states"),
    [
        ("11", None, {}),
        ("12", None, {"out": "unweighted"}),
        ("1x", None, {"src": "invalid-weight", "out": "invalid-weight"}),
        ("00", None, {"src": "standby", "out": "standby"}),
        ("11", {"zones": ["a"]}, {"src": "active"}),
        ("11", {"zones": ["c"]}, {"src": "unknown-zone"}),
        ("11", {"partitionZones": {"eu-*": "a"}}, {"src": "unknown-partition"}),
    ],
)
@pytest.mark.asyncio
async def test_states(weights, policy, states):
    raft = InProcessRaft()
    for name, weight in zip("ab", weights, strict=True):
        services = tuple(
            ServiceOffer(
                service_id=f"{name}/{one}",
                service_name=one,
                service_type=kind,
                endpoint=f"{name}:1",
            )
            for one, kind in (("src", ServiceType.SOURCE), ("out", ServiceType.SINK))
        )
        labels = {"zone": name, "weight": weight}
        raft.apply(
            RouterCommand.RegisterSidecar(
                sidecar_id=name, endpoint=f"{name}:2", labels=labels, services=services
            )
        )
    stages = [{"id": "src", "source": "src", "loadBalancing": policy}, {"id": "out", "sink": "out"}]
    spec = {"stages": stages, "edges": [{"from": "src", "to": "out", "order": "key"}]}
    pipeline = Pipeline.of(
        {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": {"name": "p"}, "spec": spec}
    )
    raft.apply(
        RouterCommand.CreatePipeline(
            pipeline_id=pipeline.id, manifest=pipeline.canonical(), digest="d"
        )
    )
    for command in plan(await raft.state()):
        raft.apply(command)
    state = await raft.state()
    reports = balancing_reports(state, state.pipelines[pipeline.id])
    assert {stage: report.state for stage, report in reports} == states
