"""The routers know who has access, and reject the revocation of an identity that does not."""

from __future__ import annotations

import time
from types import SimpleNamespace
from typing import Any

import pytest
from harness.issuing_router import IssuingRouter

from conveyor_cli.processes import wait_until
from conveyor_config.settings import RouterSecuritySection
from conveyor_grpc.clients.identity import IdentityClient
from conveyor_grpc.errors import NotFoundError, UnauthenticatedError
from conveyor_grpc.identity.authority import Authority, new_key, request_for
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.wire import identity_pb2 as wire
from conveyor_raft.router import RouterCommand, RouterState, levels
from conveyor_router.identity import identity_service, known_certificates, live_tokens
from conveyor_router.identity.access_list import access_list
from conveyor_router.identity.known_certificates import KnownCertificates, Validity

pytestmark = pytest.mark.asyncio
ANN = Principal(Role.OPERATOR, "ann")
DAY_S = 86_400


class Service:
    """The identity service of a cluster's leader."""

    def __init__(self, cluster: Any) -> None:
        own: Any = SimpleNamespace(authority=Authority.create(time.time()))
        self.caller = ANN
        self.servicer: Any = identity_service.IdentityServicer(
            cluster.leader.plane, own, RouterSecuritySection()
        )

    def saw(self, path: str, *, since_s: float = -300, until_s: float = DAY_S) -> None:
        times = SimpleNamespace(valid_from=time.time() + since_s, expires_at=time.time() + until_s)
        self.servicer.certificates.note(Principal.of_path(path), times)

    async def revoke(self, role: str, name: str, **fields: Any) -> wire.RevokeResponse:
        return await self.servicer.Revoke(wire.RevokeRequest(role=role, name=name, **fields), None)

    async def revoked(self) -> dict[str, bool]:
        listed = await self.servicer.ListAccess(wire.ListAccessRequest(), None)
        return {
            Principal(Role(one.role), one.name, one.namespace).path: one.HasField("revoked")
            for one in listed.identities
        }


@pytest.fixture
def service(cluster: Any, monkeypatch: pytest.MonkeyPatch) -> Service:
    made = Service(cluster)
    monkeypatch.setattr(identity_service, "caller", lambda: made.caller)
    return made


@pytest.mark.parametrize(
    ("role", "name", "namespace", "message"),
    [
        ("sidecar", "etl", "default", "has access as sidecar etl of namespace shop"),
        ("sidecar", "elt", "shop", "sidecar elt of namespace shop is not known to the routers$"),
        ("operator", "bob", "", "has access as reader bob of namespace shop"),
        ("reader", "bob", "", "has access as reader bob of namespace shop"),
        ("reader", "Bob", "shop", "reader Bob .* is not known"),
        ("operator", "expired", "", "operator expired is not known"),
        ("router", "7", "", "router 7 is not known"),
    ],
)
async def test_an_unknown_identity_is_not_revoked(
    cluster: Any, service: Service, *, role: str, name: str, namespace: str, message: str
) -> None:
    await cluster.register("etl", namespace="shop")
    service.saw("/ns/shop/reader/bob")
    service.saw("/operator/expired", until_s=-1)
    with pytest.raises(NotFoundError, match=message):
        await service.revoke(role, name, namespace=namespace)
    assert not (await cluster.leader.state()).revoked
    forced = await service.revoke(role, name, namespace=namespace, force=True)
    assert (forced.checked, list(forced.revoked)) == (True, [])
    assert len((await cluster.leader.state()).revoked) == 1


async def test_a_revocation_names_everything_that_it_ends(cluster: Any, service: Service) -> None:
    await cluster.register("etl", namespace="shop")
    service.saw("/ns/shop/sidecar/etl-2")
    service.saw("/ns/bank/sidecar/etl")
    response = await service.revoke("sidecar", "etl", namespace="shop")
    assert [one.name for one in response.revoked] == ["etl", "etl-2"]
    assert [one.namespace for one in response.namesakes] == ["bank"]
    assert not (await cluster.leader.state()).sidecars
    assert await service.revoked() == {
        "/raft/node/1": False,
        "/ns/bank/sidecar/etl": False,
        "/ns/shop/sidecar/etl": True,
        "/ns/shop/sidecar/etl-2": True,
    }


async def test_a_repeated_revocation_says_so_and_hides_no_namesake(service: Service) -> None:
    service.saw("/operator/bob")
    assert not (await service.revoke("operator", "bob")).already_revoked
    again = await service.revoke("operator", "bob")
    assert (again.already_revoked, list(again.revoked)) == (True, [])
    service.saw("/reader/bob")
    with pytest.raises(NotFoundError, match="already revoked, but this name has access as reader"):
        await service.revoke("operator", "bob")


async def test_an_identity_that_joined_again_has_access(service: Service) -> None:
    service.saw("/operator/bob")
    await service.revoke("operator", "bob")
    service.saw("/operator/bob", since_s=60)
    assert (await service.revoked())["/operator/bob"] is False


async def test_a_revocation_lasts_as_long_as_a_known_certificate(
    cluster: Any, service: Service
) -> None:
    service.saw("/operator/bob", until_s=90 * DAY_S)
    await service.revoke("operator", "bob")
    revocation = (await cluster.leader.state()).revoked["/operator/bob"]
    assert revocation.until_ms > (time.time() + 89 * DAY_S) * 1000


async def test_the_revocation_of_a_sidecar_outlasts_the_tokens_that_it_could_use(
    cluster: Any, service: Service
) -> None:
    tokens = {("sidecar", "shop"): 30, ("sidecar", "bank"): 60, ("reader", "shop"): 90}
    now_ms = cluster.leader.plane.wall_ms()
    for (role, namespace), days in tokens.items():
        await cluster.leader.plane.propose(
            RouterCommand.CreateJoinToken(
                token_id=f"t{days}",
                public_key=b"key",
                role=role,
                namespace=namespace,
                expires_ms=now_ms + days * DAY_S * 1000,
            )
        )
    await service.revoke("sidecar", "etl", namespace="shop", force=True)
    revocation = (await cluster.leader.state()).revoked["/ns/shop/sidecar/etl"]
    assert revocation.until_ms == now_ms + 30 * DAY_S * 1000


async def test_an_operator_of_a_namespace_learns_nothing_about_others(service: Service) -> None:
    service.saw("/ns/bank/sidecar/etl")
    service.saw("/ns/shop/reader/eve")
    service.caller = Principal(Role.OPERATOR, "bob", "shop")
    assert await service.revoked() == {"/ns/shop/reader/eve": False}
    with pytest.raises(
        NotFoundError, match=r"sidecar etl of namespace shop is not known to the routers$"
    ):
        await service.revoke("sidecar", "etl")


async def test_certificates_are_stored_readably_for_every_release_until_they_expire(
    cluster: Any, service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    plane = cluster.leader.plane
    service.saw("/operator/bob")
    await service.servicer.certificates.synchronize()
    snapshot = (await cluster.leader.state()).to_bytes()
    monkeypatch.setattr(levels, "NEWEST", levels.FIRST)
    restored = RouterState.from_bytes(snapshot)
    assert set(KnownCertificates(plane).valid(restored)) == {"/operator/bob", "/raft/node/1"}

    await service.servicer.certificates.synchronize()
    assert (await cluster.leader.state()).to_bytes() == snapshot
    later_ms = plane.wall_ms() + 2 * DAY_S * 1000
    monkeypatch.setattr(plane, "wall_ms", lambda: later_ms)
    await service.servicer.certificates.synchronize()
    assert b"bob" not in (await cluster.leader.state()).to_bytes()


async def test_a_router_that_left_without_being_removed_still_has_access(
    cluster: Any, service: Service
) -> None:
    await service.servicer.certificates.synchronize()
    state = await cluster.leader.state()
    known = KnownCertificates(cluster.leader.plane).valid(state)
    listed = access_list(state, known, members=[2], now_ms=0)
    assert {str(who): one.revocation for who, one in listed.items()} == {
        "router 1": None,
        "router 2": None,
    }


async def test_a_follower_reports_what_it_has_seen(
    three: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = KnownCertificates(three.leader.plane)
    follower = KnownCertificates(three.routers[1].plane)

    async def report(_: IdentityClient, seen: list[wire.SeenCertificate]) -> None:
        leader.note_reported(seen)

    monkeypatch.setattr(known_certificates.IdentityClient, "report_certificates", report)
    times: Any = SimpleNamespace(valid_from=1.0, expires_at=2.0**32)
    follower.note(ANN, times)

    async def reported() -> bool:
        await follower.synchronize()
        return ANN.path in leader.valid(await three.leader.state())

    await wait_until(reported, "the follower to know the leader")
    assert leader.valid(await three.leader.state())[ANN.path] == Validity(1000, 1000 * 2**32)


@pytest.mark.long
@pytest.mark.processes
async def test_a_router_renews_no_revoked_certificate_before_it_has_loaded_revocations(
    secured: IssuingRouter, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(live_tokens, "revocations", lambda *_: {})
    async with secured.channel(Principal(Role.READER, "bob")) as bob, secured.channel(ANN) as ann:
        assert await IdentityClient(bob).renew(request_for(new_key()))
        await IdentityClient(ann).revoke("reader", "bob", namespace="", reason="")
        with pytest.raises(UnauthenticatedError, match="were revoked"):
            await IdentityClient(bob).renew(request_for(new_key()))
