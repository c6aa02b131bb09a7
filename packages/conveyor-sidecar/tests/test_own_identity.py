"""A sidecar uses its renewed certificate with peers, and never falls back to plaintext."""

from __future__ import annotations

import asyncio
import ssl
import time
from pathlib import Path

import grpc
import pytest
from harness.issuing_router import issuing_router

from conveyor_config import SidecarSettings
from conveyor_grpc import server as server_module
from conveyor_grpc.errors import UnauthenticatedError, UnreachableError
from conveyor_grpc.identity import credentials as credentials_module
from conveyor_grpc.identity.authority import Authority, key_in, key_pem, new_key
from conveyor_grpc.identity.credentials import Credentials
from conveyor_grpc.identity.files import IdentityFiles, write_whole
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.server import Server, ServerOptions
from conveyor_grpc.wire.identity_pb2 import JoinRequest, JoinResponse
from conveyor_raft.testing.certificates import Authority as AnyAuthority
from conveyor_raft.testing.certificates import Issued
from conveyor_raft.transport.tls_identity import load_pair
from conveyor_sdk.carrier import StreamLimits, StreamRefused, connect
from conveyor_sidecar import own_identity as own_identity_module
from conveyor_sidecar.core.effects import OpenLink
from conveyor_sidecar.core.events import LinkDown, LinkUp
from conveyor_sidecar.data_plane.server import DataPlane
from conveyor_sidecar.errors import SidecarError
from conveyor_sidecar.own_identity import own_identity
from conveyor_sidecar.routing import ClientPool, RemoteRouter
from conveyor_sidecar.routing.peers import security as security_module
from conveyor_sidecar.routing.peers.grpc_link import GREET_METHOD
from conveyor_sidecar.routing.peers.security import PeerSecurity
from conveyor_sidecar.routing.peers.stream_link import LANES_PURPOSE

pytestmark = pytest.mark.asyncio
ECHO = "/T/Echo"


def issue(authority: Authority, folder: Path, name: str = "a", since_s: float = 0.0) -> Credentials:
    """Issue a three-day certificate to a sidecar, dated `since_s` seconds ago."""
    files, key, now = IdentityFiles.within(folder), new_key(), time.time() - since_s
    who = Principal(Role.SIDECAR, name, "default")
    write_whole(files.key, key_pem(key), private=True)
    write_whole(files.authorities, authority.pem)
    write_whole(files.certificate, authority.issue(who, key.public_key(), "conveyor", now))
    return Credentials(files, "conveyor") if since_s < 86_400 else None  # type: ignore[return-value]


async def test_calls_to_a_peer_take_the_renewed_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """New calls use the renewed certificate, and calls in progress continue with the old one."""
    monkeypatch.setattr(credentials_module, "LOOK_S", 0.0)
    monkeypatch.setattr(security_module, "is_loopback", lambda _: False)
    authority = Authority.create(time.time())
    peer = issue(authority, tmp_path / "peer", "b")
    server = Server("127.0.0.1:0", ServerOptions(credentials=peer.server()))

    async def echo(_: object, context: grpc.aio.ServicerContext) -> None:
        who = b"".join(context.auth_context()["x509_common_name"])
        while isinstance(await context.read(), bytes):
            await context.write(who)

    handlers = {"Echo": grpc.stream_stream_rpc_method_handler(echo)}
    server.open().add_generic_rpc_handlers((grpc.method_handlers_generic_handler("T", handlers),))
    pool = ClientPool(security=PeerSecurity(issue(authority, tmp_path / "own", "old")).calls)

    async def answer(call: grpc.aio.StreamStreamCall) -> bytes:
        await call.write(b"who?")
        return await call.read()

    async with server:
        before = pool.stream(server.address, ECHO)
        assert await answer(before) == b"old"
        assert pool.channel(server.address) is pool.channel(server.address)
        issue(authority, tmp_path / "own", "new")
        assert await answer(pool.stream(server.address, ECHO)) == b"new"
        assert await answer(before) == b"old"
        before.cancel()
        await pool.close()


async def test_a_peer_on_loopback_is_believed_on_loopback_only(tmp_path: Path) -> None:
    """Plaintext to a loopback peer is allowed only if the sidecar itself is on loopback.

    Otherwise a peer could register such an address, and records would be sent in plaintext to any
    process on the sender's host.
    """
    own = PeerSecurity(issue(Authority.create(time.time()), tmp_path))
    assert own.calls("127.0.0.1:9091") is None
    assert own.streams("127.0.0.1:9091") is None
    assert own.calls("10.0.0.2:9091") is not None
    own.on_network = True
    assert own.calls("127.0.0.1:9091") is own.calls("10.0.0.2:9091")
    assert own.streams("127.0.0.1:9091") is not None


async def test_a_peer_that_is_revoked_loses_its_lanes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A revoked peer loses its links, and cannot reconnect even with a known stream offer."""
    monkeypatch.setattr(security_module, "is_loopback", lambda _: False)
    monkeypatch.setattr(server_module, "is_loopback", lambda _: False)
    authority = Authority.create(time.time())
    there = PeerSecurity(issue(authority, tmp_path / "there", "b"))
    here = PeerSecurity(issue(authority, tmp_path / "here"))
    plane = DataPlane(lambda _: None, "localhost:0", streams=StreamLimits(), security=there)
    endpoint = f"localhost:{await plane.start()}"
    plane.open()
    events: asyncio.Queue[object] = asyncio.Queue()
    pool = ClientPool(security=here.calls)
    router = RemoteRouter(
        pool, events.put_nowait, streams=StreamLimits(), secure=here.streams, avoided_s=0.1
    )
    async with asyncio.timeout(20):
        router.open(OpenLink("one", "b", endpoint))
        assert isinstance(await events.get(), LinkUp)
        assert router.statistics()["links_out_streamed"] == 1
        there.credentials.revoke({"/ns/default/sidecar/a": time.time()})
        down = await events.get()
        assert isinstance(down, LinkDown)
        assert "certificates of sidecar a of namespace default were revoked" in down.reason
        offer = plane._offer
        assert offer is not None
        secured, name = here.streams(endpoint)  # type: ignore[misc]
        with pytest.raises(StreamRefused, match="were revoked"):
            await connect(
                offer, "localhost", LANES_PURPOSE, lambda _: None, tls=secured, server_name=name
            )
        router.open(OpenLink("two", "b", endpoint))
        down = await events.get()
        while isinstance(down, LinkUp):  # gRPC rejects a call only after it has begun.
            down = await events.get()
        assert "UNAUTHENTICATED" in down.reason  # type: ignore[attr-defined]
    await router.close()
    await pool.close()
    await plane.stop(0.1)


async def test_strangers_get_no_records(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Both transports accept only valid certificates of sidecars in the same namespace."""
    monkeypatch.setattr(server_module, "is_loopback", lambda _: False)
    issuer = AnyAuthority("conveyor")

    def issued(uri: str, by: AnyAuthority = issuer, **fields: object) -> Issued:
        names = ["default.sidecar.conveyor", "sidecar.conveyor"]
        return by.issue(uris=[uri], dns_names=names, **fields)  # type: ignore[arg-type]

    peer = "spiffe://conveyor/ns/default/sidecar/a"
    own, files = issued(peer[:-1] + "b"), IdentityFiles.within(tmp_path)
    write_whole(files.key, own.key, private=True)
    write_whole(files.authorities, issuer.pem)
    write_whole(files.certificate, own.certificate)
    there = PeerSecurity(Credentials(files, "conveyor"))
    plane = DataPlane(lambda _: None, "localhost:0", streams=StreamLimits(), security=there)
    endpoint = f"localhost:{await plane.start()}"
    plane.open()
    assert plane._offer is not None

    async def greeted(by: Issued) -> str:
        credentials = grpc.ssl_channel_credentials(issuer.pem, by.key, by.certificate)
        name = [("grpc.ssl_target_name_override", "sidecar.conveyor")]
        async with grpc.aio.secure_channel(endpoint, credentials, options=name) as channel:
            try:
                await channel.unary_unary(GREET_METHOD)(b"", timeout=10)
            except grpc.aio.AioRpcError as error:
                return error.code().name
        return "OK"

    async def streamed(by: Issued) -> bool:
        context = ssl.create_default_context(cadata=issuer.pem.decode())
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        load_pair(context, by.certificate, by.key)
        try:
            stream = await connect(
                plane._offer,  # type: ignore[arg-type]
                "localhost",
                LANES_PURPOSE,
                lambda _: None,
                tls=context,
                server_name="sidecar.conveyor",
            )
        except (OSError, StreamRefused):
            return False
        stream.finish()
        return True

    found = {}
    for who, certificate in {
        "a peer": issued(peer),
        "of another authority": issued(peer, AnyAuthority("conveyor")),
        "expired": issued(peer, valid_for=-1),
        "an authority": issued(peer, authority=True),
        "no SPIFFE name": issued("http://conveyor/ns/default/sidecar/a"),
        "of another namespace": issued("spiffe://conveyor/ns/shop/sidecar/a"),
        "an operator": issued("spiffe://conveyor/operator/ann"),
        "a router": issued("spiffe://conveyor/raft/node/1"),
    }.items():
        found[who] = await greeted(certificate), await streamed(certificate)
    assert found == {
        "a peer": ("OK", True),
        "of another authority": ("UNAVAILABLE", False),
        "expired": ("UNAVAILABLE", False),
        "an authority": ("UNAUTHENTICATED", False),
        "no SPIFFE name": ("UNAUTHENTICATED", False),
        "of another namespace": ("PERMISSION_DENIED", False),
        "an operator": ("PERMISSION_DENIED", False),
        "a router": ("PERMISSION_DENIED", False),
    }
    await plane.stop(0.1)


@pytest.mark.parametrize("streams", [StreamLimits(), None], ids=["streams", "gRPC"])
async def test_lanes_end_with_their_authority(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, streams: StreamLimits | None
) -> None:
    """After a CA rotation, peers with new certificates keep their links, and others lose them."""
    monkeypatch.setattr(credentials_module, "LOOK_S", 0.0)
    monkeypatch.setattr(credentials_module, "WATCH_S", 0.1)
    monkeypatch.setattr(security_module, "is_loopback", lambda _: False)
    monkeypatch.setattr(server_module, "is_loopback", lambda _: False)
    first, second = Authority.create(time.time()), Authority.create(time.time())
    both = first.pem + second.pem

    def believe(folder: str, authorities: bytes) -> None:
        write_whole(tmp_path / folder / "authorities.pem", authorities)

    there = PeerSecurity(issue(first, tmp_path / "there", "b"))
    plane = DataPlane(lambda _: None, "localhost:0", streams=streams, security=there)
    endpoint = f"localhost:{await plane.start()}"
    plane.open()
    events: asyncio.Queue[object] = asyncio.Queue()
    routers, pools = {}, []
    for name in ("moved", "late"):
        security = PeerSecurity(issue(first, tmp_path / name, name))
        pools.append(ClientPool(security=security.calls))
        routers[name] = RemoteRouter(
            pools[-1], events.put_nowait, streams=streams, secure=security.streams, avoided_s=0.1
        )
    for folder in ("there", "moved", "late"):
        believe(folder, both)
    issue(second, tmp_path / "moved", "moved")
    believe("moved", both)
    async with asyncio.timeout(20):
        for name, router in routers.items():
            router.open(OpenLink(name, "b", endpoint))
            assert await events.get() == LinkUp(name)
            streamed = router.statistics()["links_out_streamed"]
            assert streamed == (streams is not None)
        issue(second, tmp_path / "there", "b")
        down = await events.get()
        assert isinstance(down, LinkDown)
        assert down.link == "late"
        assert "it was not issued by a trusted CA" in down.reason
        routers["late"].open(OpenLink("late again", "b", endpoint))
        down = await events.get()
        while isinstance(down, LinkUp):  # gRPC rejects a call only after it has begun.
            down = await events.get()
        assert down.reason.startswith("UNAUTHENTICATED")  # type: ignore[attr-defined]
        routers["moved"].open(OpenLink("moved again", "b", endpoint))
        assert await events.get() == LinkUp("moved again")
        assert routers["moved"].links == 2
        assert routers["moved"].statistics()["links_out_streamed"] == 2 * (streams is not None)
    for router in routers.values():
        await router.close()
    for pool in pools:
        await pool.close()
    await plane.stop(0.1)


async def test_a_sidecar_that_was_off_for_too_long_says_what_it_needs(tmp_path: Path) -> None:
    """An expired or mismatched certificate is an error, not a reason to use plaintext."""
    settings = SidecarSettings()
    assert await own_identity(settings, tmp_path / "new", "a") is None
    authority = Authority.create(time.time())
    issue(authority, tmp_path, since_s=7 * 86_400)
    with pytest.raises(SidecarError, match=r"expired 4 days ago.*CONVEYOR_JOIN"):
        await own_identity(settings, tmp_path, "a")
    issue(authority, tmp_path)
    with pytest.raises(SidecarError, match=r"this process is sidecar b .*CONVEYOR_JOIN"):
        await own_identity(settings, tmp_path, "b")
    assert await own_identity(settings, tmp_path, "a")


async def test_a_token_is_shown_again_to_a_router_that_begins(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A join is retried while a router is starting, but a real rejection is final."""
    monkeypatch.setattr(own_identity_module, "RETRY_S", 0.0)
    authority, answers = Authority.create(time.time()), [UnreachableError("begins")]

    async def ask(_: SidecarSettings, request: JoinRequest) -> JoinResponse:
        if answers:
            raise UnauthenticatedError("does not take this join token") from answers.pop()
        who = Principal(Role.SIDECAR, request.name, request.namespace)
        issued = authority.issue(who, key_in(request.request), "conveyor", time.time())
        return JoinResponse(certificate=issued, authorities=authority.pem)

    monkeypatch.setattr(own_identity_module, "request_certificate", ask)
    settings = SidecarSettings(join="a token")
    found = await own_identity(settings, tmp_path / "one", "a")
    assert found is not None
    assert found.credentials.principal == Principal(Role.SIDECAR, "a", "default")
    answers.append(None)  # type: ignore[arg-type]
    with pytest.raises(SidecarError, match="does not take this join token"):
        await own_identity(settings, tmp_path / "two", "a")


@pytest.mark.long
@pytest.mark.processes
async def test_the_processes_of_a_sidecar_need_its_certificate_only(tmp_path: Path) -> None:
    """Workers get certificates through the sidecar's own, without a join token."""
    async with issuing_router(tmp_path / "router") as router:
        issued = router.issue(Principal(Role.SIDECAR, "a", "default"))
        files = IdentityFiles.within(tmp_path / "a")
        write_whole(files.key, issued.key, private=True)
        write_whole(files.authorities, router.issuer.pem)
        write_whole(files.certificate, issued.certificate)
        settings = SidecarSettings(cluster_endpoint=router.address)
        others = {number: tmp_path / str(number) for number in (2, 3)}
        assert await own_identity(settings, tmp_path / "a", "a", others)
        for number, folder in others.items():
            worker = await own_identity(settings, folder, f"a-{number}")
            assert worker is not None
            assert worker.credentials.principal == Principal(Role.SIDECAR, f"a-{number}", "default")
    # Existing certificates work without the routers.
    assert await own_identity(settings, tmp_path / "a", "a", others)
