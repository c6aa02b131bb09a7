"""Hostile requests: forbidden addresses, compression bombs and oversized labels."""

from __future__ import annotations

import gzip
import json
from typing import Any

import grpc
import pytest
from prometheus_client import CollectorRegistry, generate_latest

from conveyor_grpc.errors import InvalidRequestError, status_of
from conveyor_grpc.wire import admin_pb2, sidecar_pb2
from conveyor_grpc.wire.admin_pb2_grpc import RouterAdminStub
from conveyor_router.metrics import RouterCollector
from conveyor_sdk.wire import info_pb2

pytestmark = pytest.mark.asyncio
MIB = 1 << 20
ELSEWHERE = {
    "unix:/run/docker.sock": "not host:port",
    "xds:443": "a resolver scheme",
    "169.254.169.254:80": "link-local",
    "2130706433:80": "four decimal numbers",
    "[::ffff:127.0.0.1]:80": "embeds an IPv4 address",
    "host:80\r\nx: y": "not host:port",
}


@pytest.mark.parametrize("address", ELSEWHERE)
async def test_an_address_that_leads_elsewhere_is_not_registered(
    cluster: Any, address: str
) -> None:
    """Covers the addresses of sidecars, local services, standalone services and documents."""
    why = ELSEWHERE[address]
    sidecar = sidecar_pb2.RegisterSidecarRequest(sidecar_id="a", boot_id="1", endpoint=address)
    with pytest.raises(InvalidRequestError, match=f"^endpoint: .*{why}"):
        await cluster.sidecars.register_sidecar(sidecar)
    description = info_pb2.ServiceDescription(name="sink", kind=info_pb2.KIND_SINK)
    with pytest.raises(InvalidRequestError, match=f"^endpoint: .*{why}"):
        await cluster.registry.register("sink-1", description, address)
    document = cluster.transform("mid", endpoint=address)
    (answer,) = (await cluster.admin.apply([document])).documents
    assert answer.outcome == admin_pb2.APPLY_OUTCOME_REFUSED
    sidecar.endpoint = "127.0.0.1:9091"
    beside = sidecar.services.add(service_id="s", description=description, endpoint=address)
    if not address.startswith("unix:"):
        with pytest.raises(InvalidRequestError, match=rf"^endpoint of 's': .*{why}"):
            await cluster.sidecars.register_sidecar(sidecar)
    beside.endpoint = "unix:/run/services/sink.sock"
    await cluster.sidecars.register_sidecar(sidecar)
    state = await cluster.leader.state()
    assert [one.endpoint for one in state.services.values()] == [beside.endpoint]
    assert not state.manifests


@pytest.mark.long
@pytest.mark.parametrize("mebibytes", [20, pytest.param(200, marks=pytest.mark.long)])
async def test_what_is_large_once_unpacked_is_refused(cluster: Any, mebibytes: int) -> None:
    """Each mebibyte is compressed to a kibibyte."""
    request = admin_pb2.ApplyRequest(documents=[bytes(mebibytes * MIB)])
    assert len(gzip.compress(request.SerializeToString())) < mebibytes * 1_100
    async with grpc.aio.insecure_channel(
        cluster.leader.address, [("grpc.max_send_message_length", -1)]
    ) as channel:
        with pytest.raises(grpc.aio.AioRpcError) as refusal:
            await RouterAdminStub(channel).Apply(request, compression=grpc.Compression.Gzip)
    assert refusal.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED


@pytest.mark.long
@pytest.mark.parametrize(
    "labels",
    [{str(number): "" for number in range(100_000)}, {"a": "x" * MIB}, {"a" * 64: ""}, {"": ""}],
    ids=["many", "large", "long", "empty"],
)
async def test_labels_are_bounded(cluster: Any, labels: dict[str, str]) -> None:
    """Covers the labels of sidecars, services and documents."""
    description = info_pb2.ServiceDescription(name="s", kind=info_pb2.KIND_SINK, labels=labels)
    with pytest.raises(InvalidRequestError, match="labels"):
        await cluster.registry.register("s", description, "h:1")
    with pytest.raises(InvalidRequestError, match="labels") as refusal:
        await cluster.register("a", labels=labels)
    assert status_of(refusal.value) is grpc.StatusCode.INVALID_ARGUMENT
    (answer,) = (
        await cluster.admin.apply([labelled(cluster, dict(list(labels.items())[:65]))])
    ).documents
    assert answer.outcome == admin_pb2.APPLY_OUTCOME_REFUSED


def labelled(cluster: Any, labels: dict[str, str]) -> bytes:
    document = json.loads(cluster.transform("mid"))
    document["metadata"]["labels"] = labels
    return json.dumps(document).encode()


@pytest.mark.parametrize("odd", ["\x00", "\x1b", "\u202e", "\u200f"])
async def test_what_cannot_be_seen_in_a_label_is_named(cluster: Any, odd: str) -> None:
    """A label's name is rejected. Its value only warns, so that valid manifests stay valid."""
    (answer,) = (await cluster.admin.apply([labelled(cluster, {f"a{odd}b": ""})])).documents
    assert answer.outcome == admin_pb2.APPLY_OUTCOME_REFUSED
    labels = {"owner": f"ann{odd}", "note": "שלום,\n\tdear\u00a0Ann"}
    (answer,) = (await cluster.admin.apply([labelled(cluster, labels)])).documents
    assert answer.outcome == admin_pb2.APPLY_OUTCOME_CREATED
    (warning,) = answer.problems
    assert f"label owner contains the invisible character U+{ord(odd):04X}" in warning.message


async def test_metrics_have_no_words_of_users(cluster: Any) -> None:
    """Each user-supplied label value would create a permanent series."""
    odd = "marker\x00\u202e\x1b[2J"
    await cluster.register("a", ("sink", "marker-sink"), labels={odd: odd}, pod_name="marker")
    await cluster.admin.apply([cluster.pipeline("marker")])
    registry = CollectorRegistry()
    registry.register(RouterCollector(cluster.leader.plane, cluster.leader.server.statistics))
    page = generate_latest(registry)
    assert b"conveyor_router_sidecars" in page
    assert b"marker" not in page
