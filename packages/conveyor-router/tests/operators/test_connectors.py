"""Routers pass connector stages to hosts, and a seek adopts a source's new input."""

from typing import Any

import pytest

from conveyor_grpc.convert.connectors import hosted_stages
from conveyor_grpc.convert.sidecars import register_command
from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_grpc.wire.checkpoint_pb2 import PositionCommit
from conveyor_raft.router import RouterCommand, RouterState, level_of, levels
from conveyor_registry import model
from conveyor_router.sidecars.registrations import _for_each_release
from conveyor_router.sidecars.table_book import TableBook
from conveyor_router.sidecars.table_watch import WholeTables
from conveyor_sdk.wire import info_pb2

FLIGHTS = "default/flights"
OFFER = info_pb2.ConnectorOffer(
    types=[
        info_pb2.OfferedConnector(name="kafka", kind=info_pb2.KIND_SOURCE),
        info_pb2.OfferedConnector(name="stdout", kind=info_pb2.KIND_SINK),
    ]
)


def flights(cluster: Any, topic: str) -> bytes:
    config = {"topic": topic, "brokers": ["${env:BROKER}"]}
    source = {"id": "in", "source": "connector/kafka", "config": config}
    return cluster.pipeline(stages=[source, {"id": "out", "sink": "connector/stdout"}])


class Host:
    """The sidecar `h`, which registers a service for each stage in its table."""

    def __init__(self, cluster: Any) -> None:
        self._cluster = cluster
        self._book = TableBook()

    async def table(self) -> Any:
        await self._cluster.leader.plan()
        state = await self._cluster.leader.state()
        list(self._book.catch_up(state, set()))
        return WholeTables(wire.WatchTableRequest(sidecar_id="h")).update(self._book, state).table

    async def register(self) -> None:
        request = wire.RegisterSidecarRequest(
            sidecar_id="h", boot_id="b", endpoint="h:9091", connectors=OFFER
        )
        for stage in hosted_stages(await self.table()):
            said = info_pb2.ServiceDescription(
                name=stage.service, kind=stage.kind, config_digest=stage.config_digest
            )
            if topic := stage.written_config.get("topic"):
                said.origin, said.hears_early, said.partitions[:] = topic, True, ["p0", "p1"]
            request.services.add(service_id=stage.service, description=said, endpoint="127.0.0.1:1")
        assert not (await self._cluster.sidecars.register_sidecar(request)).incomplete
        await self._cluster.leader.plan()


async def started(cluster: Any) -> Host:
    host = Host(cluster)
    await host.register()
    (answer,) = (await cluster.admin.apply([flights(cluster, "orders")])).documents
    assert not answer.problems
    return host


@pytest.mark.asyncio
async def test_a_host_gets_its_stages_before_it_has_an_instance(cluster: Any) -> None:
    host = await started(cluster)
    source, sink = hosted_stages(await host.table())
    assert (source.connector, source.storage_id, sink.connector) == ("kafka", "in", "stdout")
    assert source.written_config == {"topic": "orders", "/brokers/0": "${env:BROKER}"}
    await host.register()
    (entry,) = (await host.table()).pipelines
    assert (entry.phase, entry.origins) == ("Running", {"in": "orders"})
    assert entry.instances[0].capabilities.hears_early
    stage = (await cluster.admin.pipeline_status("flights")).stages[0]
    assert (stage.connector_service, stage.hosts) == (source.service, ["h"])
    (listed,) = (await cluster.admin.list("Sidecar")).resources
    assert listed.sidecar.connectors == OFFER


@pytest.mark.asyncio
async def test_a_seek_of_one_partition_drops_all_positions_of_the_old_input(cluster: Any) -> None:
    host = await started(cluster)
    await host.register()
    commits = [
        PositionCommit(
            pipeline=FLIGHTS,
            stage="in",
            partition=o.partition,
            term=o.term,
            ordinal=9,
            position=b"9",
        )
        for o in (await cluster.leader.state()).partitions_of(FLIGHTS)
    ]
    await cluster.checkpoints.commit_positions("h", commits)
    saved = await cluster.checkpoints.get_positions(FLIGHTS)
    await cluster.admin.apply([flights(cluster, "refunds")])
    await host.register()
    await cluster.admin.seek_back("flights", namespace="default", stage="in", positions=saved)
    await cluster.leader.plan()
    assert "another input" in (await cluster.admin.pipeline_status("flights")).summary.reason
    answer = await cluster.admin.seek("flights", partitions=["p1"], position=b"3")
    assert [one.kind for one in answer.effects] == ["new-input"]
    (entry,) = (await host.table()).pipelines
    assert [(o.resume_position, o.draining) for o in entry.partitions] == [
        (b"", False),
        (b"3", False),
    ]
    assert entry.origins == {"in": "refunds"}


@pytest.mark.parametrize(
    ("sink", "level"),
    [
        ({"sink": "out", "config": {"note": "connector/x"}}, levels.FIRST),
        ({"sink": "connector/stdout"}, levels.CONNECTORS),
        ({"sink": "out", "config": {"key": ["id"]}}, levels.CONNECTORS),
        ({"sink": "out", "match": {}}, levels.CONNECTORS),
    ],
)
def test_a_pipeline_with_connectors_needs_upgraded_routers(sink: dict, level: int) -> None:
    spec = {"stages": [{"id": "in", "source": "in"}, {"id": "out", **sink}]}
    head = {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": {"name": "p"}}
    manifest = model.Pipeline.of({**head, "spec": spec}).canonical()
    create = RouterCommand.CreatePipeline(pipeline_id="default/p", manifest=manifest, digest="d")
    assert level_of(create, RouterState()) == level


def test_a_host_can_register_with_routers_of_the_previous_release() -> None:
    said = info_pb2.ServiceDescription(name="in", kind=info_pb2.KIND_SOURCE, origin="orders")
    request = wire.RegisterSidecarRequest(sidecar_id="h", endpoint="h:9091", connectors=OFFER)
    request.services.add(service_id="in", description=said, endpoint="127.0.0.1:1")
    versions = _for_each_release(register_command(request, 15_000))
    assert [level_of(one, RouterState()) for one in versions] == [levels.CONNECTORS, levels.FIRST]
    assert not any(word in versions[-1].encode() for word in (b'"host"', b'"origin"'))
