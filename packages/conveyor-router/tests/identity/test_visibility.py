"""A caller cannot reach another namespace's resources, even by ID."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from conveyor_config import RouterSettings
from conveyor_config.settings import RouterSecuritySection
from conveyor_grpc.errors import DeniedError, NotFoundError, RefusedError
from conveyor_grpc.identity.authority import new_key, request_for
from conveyor_grpc.identity.join_tokens import JoinToken
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.wire import identity_pb2, sidecar_pb2
from conveyor_grpc.wire.sidecar_pb2_grpc import SidecarServiceStub
from conveyor_router.identity import identity_service
from conveyor_router.identity import visibility as reach
from conveyor_router.identity.live_tokens import LiveTokens
from conveyor_router.identity.own_identity import own_identity
from conveyor_router.node import RouterProcess
from conveyor_sdk.wire import info_pb2

pytestmark = pytest.mark.asyncio
SECURITY = RouterSecuritySection()
BOB = Principal(Role.OPERATOR, "bob", "shop")
POD = Principal(Role.SIDECAR, "bank-1", "shop")
"""A sidecar of one namespace that has joined under the name of another namespace's sidecar."""
SINK = info_pb2.ServiceDescription(name="ledger", kind=info_pb2.KIND_SINK)


@pytest.fixture
def speak_as(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[Principal | None], None]]:
    """Make all calls come from a given principal."""

    def speak(who: Principal | None) -> None:
        for module in (reach, identity_service):
            monkeypatch.setattr(module, "caller", lambda: who)

    return speak


@pytest.mark.parametrize("who", [BOB, POD])
async def test_a_sidecar_of_another_namespace_is_out_of_reach(
    cluster: Any, speak_as: Any, who: Principal
) -> None:
    """The caller cannot drain, remove or replace it, or read its table."""
    await cluster.register("bank-1", ("sink", "out"), namespace="bank")
    await cluster.register("shop-1", namespace="shop")
    speak_as(who)
    for method, request in (
        ("DrainSidecar", sidecar_pb2.DrainSidecarRequest(sidecar_id="bank-1")),
        ("DeregisterSidecar", sidecar_pb2.DeregisterSidecarRequest(sidecar_id="bank-1")),
        ("Heartbeat", sidecar_pb2.SidecarHeartbeatRequest(sidecar_id="bank-1")),
        (
            "RegisterSidecar",
            sidecar_pb2.RegisterSidecarRequest(
                sidecar_id="bank-1", boot_id="2", endpoint="h:1", namespace="shop"
            ),
        ),
    ):
        with pytest.raises(DeniedError, match="no access to sidecar 'bank-1'"):
            await cluster.channel.call(
                lambda one, name=method: getattr(SidecarServiceStub(one), name), request
            )
    watching = cluster.channel.stream_any(
        lambda one: SidecarServiceStub(one).WatchTable,
        sidecar_pb2.WatchTableRequest(sidecar_id="bank-1"),
        silence_s=5,
    )
    with pytest.raises(DeniedError, match="no access to sidecar 'bank-1'"):
        await anext(watching)
    record = (await cluster.leader.state()).sidecars["bank-1"]
    assert (record.namespace, record.boot_id, record.draining) == ("bank", "boot-1", False)
    await cluster.sidecars.drain_sidecar("shop-1", "")
    assert (await cluster.leader.state()).sidecars["shop-1"].draining


async def test_what_does_not_exist_is_refused_in_the_same_words(
    cluster: Any, speak_as: Any
) -> None:
    """A new sidecar may still register."""
    speak_as(BOB)
    with pytest.raises(DeniedError, match="no access to sidecar 'nobody'"):
        await cluster.sidecars.drain_sidecar("nobody", "")
    speak_as(POD)
    assert (await cluster.register("bank-1", namespace="shop")).cluster_id


async def test_services_of_another_namespace_are_not_there(cluster: Any, speak_as: Any) -> None:
    """They cannot be listed, removed or replaced."""
    await cluster.registry.register("ledger-1", SINK, "h:1")
    speak_as(BOB)
    assert not await cluster.registry.list_services()
    assert not await cluster.registry.deregister("ledger-1")
    with pytest.raises(NotFoundError, match="register it"):
        await cluster.registry.heartbeat("ledger-1")
    with pytest.raises(DeniedError, match="registered by another sidecar"):
        await cluster.registry.register("ledger-1", SINK, "h:2")
    speak_as(None)
    (found,) = await cluster.registry.list_services()
    assert found.endpoint == "h:1"


async def test_a_status_names_nobody_of_another_namespace(cluster: Any, speak_as: Any) -> None:
    """Neither its sidecars nor, in a suggestion, its pipelines are revealed."""
    for name in ("bank", "shop"):
        await cluster.register(f"{name}-1", namespace=name)
        cluster.leader.plane.told_table(f"{name}-1", 1)
    await cluster.admin.apply([cluster.pipeline("flights")])
    speak_as(BOB)
    status = await cluster.admin.cluster_status()
    assert [one.sidecar_id for one in status.told_tables] == ["shop-1"]
    with pytest.raises(NotFoundError) as refusal:
        await cluster.admin.pipeline_status("flights", namespace="shop")
    assert "default/flights" not in str(refusal.value)


async def test_who_is_revoked_takes_nobody_of_another_namespace_along(
    cluster: Any, speak_as: Any
) -> None:
    """External certificates may last for years, and so does their revocation."""
    await cluster.register("bank-1", namespace="bank")
    speak_as(BOB)
    own: Any = SimpleNamespace(authority=None)
    servicer = identity_service.IdentityServicer(cluster.leader.plane, own, SECURITY)
    request = identity_pb2.RevokeRequest(
        role="sidecar", name="bank-1", namespace="shop", force=True
    )
    await servicer.Revoke(request, None)  # type: ignore[arg-type]
    state = await cluster.leader.state()
    assert "bank-1" in state.sidecars
    assert state.revoked["/ns/shop/sidecar/bank-1"].until_ms > (time.time() + 365 * 86_400) * 1000
    speak_as(Principal(Role.OPERATOR, "ann"))
    await servicer.Revoke(
        identity_pb2.RevokeRequest(role="sidecar", name="bank-1", namespace="bank"),
        None,  # type: ignore[arg-type]
    )
    assert "bank-1" not in (await cluster.leader.state()).sidecars


async def test_who_was_revoked_joins_again_when_his_certificate_would_be_believed(
    cluster: Any, speak_as: Any, tmp_path: Path
) -> None:
    """Until then, attempts do not use up the token."""
    settings = RouterSettings(node_id=1, data_dir=tmp_path, listen_addr="10.0.0.1:50051")
    own = await own_identity(settings, LiveTokens(pods=False))
    plane = cluster.leader.plane
    servicer = identity_service.IdentityServicer(plane, own, SECURITY)
    token = JoinToken.create(own.authority.certificate, "conveyor", ())  # type: ignore[union-attr]
    speak_as(Principal(Role.OPERATOR, "ann"))
    creation = identity_pb2.CreateTokenRequest(
        token_id=token.token_id, public_key=token.public_key, role="reader"
    )
    await servicer.CreateToken(creation, None)  # type: ignore[arg-type]
    revocation = identity_pb2.RevokeRequest(role="reader", name="eve", force=True)
    await servicer.Revoke(revocation, None)  # type: ignore[arg-type]
    speak_as(Principal(Role.NEWCOMER, token.token_id))
    joining = identity_pb2.JoinRequest(request=request_for(new_key()), name="eve")
    with pytest.raises(RefusedError, match="reader eve was revoked, and may join again in 30"):
        await servicer.Join(joining, None)  # type: ignore[arg-type]
    state = await cluster.leader.state()
    assert state.join_tokens[token.token_id].uses_left == 1
    revoked = state.revoked["/reader/eve"]
    state.revoked["/reader/eve"] = replace(revoked, issued_before_ms=plane.wall_ms() - 302_000)
    assert (await servicer.Join(joining, None)).certificate  # type: ignore[arg-type]


async def test_routers_look_for_a_leader_as_themselves(tmp_path: Path) -> None:
    """The other routers would reject a plaintext call."""
    settings = RouterSettings(node_id=1, data_dir=tmp_path, listen_addr="10.0.0.1:50051")
    process = RouterProcess(settings, version="")
    assert process._raft_tls is None
    own = await own_identity(settings, LiveTokens(pods=False))
    process._secure(own)
    assert process._raft_tls == own.tls
