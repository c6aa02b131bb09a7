"""Authentication, rejections and certificate renewal on a server with real TLS."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import grpc
import pytest
import pytest_asyncio
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.x509.oid import ExtendedKeyUsageOID

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.errors import DeniedError, UnauthenticatedError, UnreachableError
from conveyor_grpc.identity import credentials as credentials_module
from conveyor_grpc.identity.authority import SKEW_S, Authority, key_pem, new_key
from conveyor_grpc.identity.call_security import CallSecurity, Presented
from conveyor_grpc.identity.callers import FOR_KEY, CallerInterceptor, caller
from conveyor_grpc.identity.credentials import Credentials, Identity
from conveyor_grpc.identity.files import IdentityFiles, write_whole
from conveyor_grpc.identity.join_tokens import JoinToken, anchor
from conveyor_grpc.identity.principals import Principal, Role, router_name
from conveyor_grpc.server import Server, ServerOptions
from conveyor_grpc.wire import admin_pb2
from conveyor_grpc.wire.admin_pb2_grpc import (
    RouterAdminServicer,
    RouterAdminStub,
    add_RouterAdminServicer_to_server,
)
from conveyor_raft.testing.certificates import Authority as AnyAuthority

pytestmark = pytest.mark.asyncio
ROUTER = Principal(Role.ROUTER, "1")
ANN = Principal(Role.OPERATOR, "ann")
PAUSE_S = 0.01
"""The interval between two events of a stream."""
GOOD = "spiffe://conveyor/operator/ann"


def identity(
    folder: Path, authority: Authority, principal: Principal, lifetime_s: float = 3_600.0
) -> Credentials:
    """Issue a certificate into a directory, and return its credentials."""
    files, key = IdentityFiles.within(folder), new_key()
    now = time.time()
    issued = authority.issue(principal, key.public_key(), "conveyor", now, lifetime_s=lifetime_s)
    write_whole(files.key, key_pem(key), private=True)
    write_whole(files.authorities, authority.pem)
    write_whole(files.certificate, issued)
    return Credentials(files, "conveyor", newcomers=_Tokens())


class _Tokens:
    """The join tokens of a test."""

    def __init__(self) -> None:
        self.known: dict[str, x509.Certificate] = {}

    def anchors_pem(self) -> bytes:
        encoding = serialization.Encoding.PEM
        return b"".join(one.public_bytes(encoding) for one in self.known.values())

    def anchor(self, token_id: str) -> x509.Certificate | None:
        return self.known.get(token_id)


class _Admin(RouterAdminServicer):
    """Responds with the caller's identity."""

    async def ClusterStatus(self, request, context):
        return admin_pb2.ClusterStatusResponse(role=str(caller()))

    async def Seek(self, request, context):
        return admin_pb2.SeekResponse()

    async def WatchEvents(self, request, context):
        while True:
            yield admin_pb2.Event(kind=str(caller()))
            await asyncio.sleep(PAUSE_S)


@pytest.fixture
def authority() -> Authority:
    return Authority.create(time.time())


@pytest_asyncio.fixture
async def served(tmp_path: Path, authority: Authority) -> AsyncIterator[tuple[str, Credentials]]:
    """A router's server, with its address and credentials."""
    own = identity(tmp_path / "router", authority, ROUTER)
    options = ServerOptions(credentials=own.server())
    server = Server("127.0.0.1:0", options, extra_interceptors=[CallerInterceptor(own)])
    add_RouterAdminServicer_to_server(_Admin(), server.open())
    async with server:
        yield server.address, own


async def ask(address: str, security: CallSecurity | None) -> str:
    async with LeaderChannel([address], security=security) as channel:
        status = await channel.call_any(
            lambda one: RouterAdminStub(one).ClusterStatus,
            admin_pb2.ClusterStatusRequest(),
            timeout_s=1.5,
        )
    return status.role


async def test_a_handler_knows_who_calls(served, tmp_path: Path, authority: Authority) -> None:
    """A denied caller is told the allowed roles."""
    address, _ = served
    ann = CallSecurity.to_routers(identity(tmp_path / "ann", authority, ANN))
    assert await ask(address, ann) == "operator ann"
    eve = identity(tmp_path / "eve", authority, Principal(Role.READER, "eve"))
    async with LeaderChannel([address], security=CallSecurity.to_routers(eve)) as channel:
        with pytest.raises(DeniedError, match="reader eve may not call Seek; allowed: operator"):
            await channel.call(lambda one: RouterAdminStub(one).Seek, admin_pb2.SeekRequest())


async def test_a_router_says_for_whom_it_calls(
    served, tmp_path: Path, authority: Authority
) -> None:
    """The call gets the user's permissions. Only a router may call on a user's behalf."""
    address, own = served
    reader = Principal(Role.READER, "eve")
    eve = identity(tmp_path / "eve", authority, reader)

    async def told(by: Credentials, named: str) -> str:
        security, metadata = CallSecurity.to_routers(by), [(FOR_KEY, named)]
        async with LeaderChannel([address], security=security, metadata=metadata) as channel:
            await channel.call(lambda one: RouterAdminStub(one).Seek, admin_pb2.SeekRequest())
            asked = admin_pb2.ClusterStatusRequest()
            status = await channel.call(lambda one: RouterAdminStub(one).ClusterStatus, asked)
        return status.role

    assert await told(own, ANN.path) == "operator ann"
    for by, named in ((own, reader), (eve, ANN)):
        with pytest.raises(DeniedError, match="reader eve may not call Seek"):
            await told(by, named.path)
    for wrong in ("", "ann", ROUTER.path, Principal(Role.SIDECAR, "a", "shop").path):
        with pytest.raises(UnauthenticatedError, match="only on behalf of users"):
            await told(own, wrong)


async def test_who_proves_nothing_does_not_connect(served, tmp_path: Path) -> None:
    """Covers plaintext, a missing certificate, and another cluster's certificate."""
    address, _ = served
    stranger = identity(tmp_path / "stranger", Authority.create(time.time()), ANN)
    for security in (None, CallSecurity.to_routers(stranger)):
        with pytest.raises(UnreachableError):
            await ask(address, security)


ODD: dict[str, tuple[str, Callable[[AnyAuthority], dict[str, object]]]] = {
    "an authority's": ("is a CA certificate", lambda _: {"uris": [GOOD], "authority": True}),
    "two names": ("exactly one", lambda _: {"uris": [GOOD, GOOD + "2"]}),
    "no name": ("exactly one", lambda _: {}),
    "not a principal's": (
        "not a valid identity",
        lambda _: {"uris": ["spiffe://conveyor/x/../operator"]},
    ),
    "another domain's": (
        "not a valid identity",
        lambda _: {"uris": ["spiffe://other/operator/ann"]},
    ),
    "for clients only": (
        "must allow both",
        lambda _: {"uris": [GOOD], "purposes": [ExtendedKeyUsageOID.CLIENT_AUTH]},
    ),
}


@pytest.mark.parametrize("kind", ODD)
async def test_a_certificate_of_an_odd_form_is_refused(kind: str, tmp_path: Path) -> None:
    """gRPC itself accepts each of these certificates."""
    reason, form = ODD[kind]
    issuer = AnyAuthority()
    router = issuer.issue(uris=[ROUTER.uri("conveyor")], dns_names=ROUTER.dns_names("conveyor"))
    files = IdentityFiles.within(tmp_path)
    for path, content in (
        (files.certificate, router.certificate),
        (files.key, router.key),
        (files.authorities, issuer.pem),
    ):
        write_whole(path, content)
    own = Credentials(files, "conveyor")
    options = ServerOptions(credentials=own.server())
    server = Server("127.0.0.1:0", options, extra_interceptors=[CallerInterceptor(own)])
    add_RouterAdminServicer_to_server(_Admin(), server.open())
    odd = issuer.issue(**form(issuer))  # type: ignore[arg-type]
    presented = Presented(issuer.pem, odd.key, odd.certificate)
    async with server:
        with pytest.raises(UnauthenticatedError, match=reason):
            await ask(server.address, CallSecurity(router_name("conveyor"), lambda: presented))


async def test_a_join_token_lets_its_holder_connect_and_do_nothing_else(
    served, tmp_path: Path, authority: Authority
) -> None:
    """This holds even if the holder's certificate claims another identity."""
    address, own = served
    token = JoinToken.create(authority.certificate, "conveyor", (address,))
    with pytest.raises(UnreachableError):
        await ask(address, CallSecurity.to_join(token, time.time()))
    root = anchor(token.token_id, token._key().public_key(), time.time())
    own._newcomers.known[token.token_id] = root  # type: ignore[union-attr]
    with pytest.raises(DeniedError, match=f"newcomer {token.token_id} may not call ClusterStatus"):
        await ask(address, CallSecurity.to_join(token, time.time()))

    forged, key = Authority(root, token._key()), new_key()
    chain = forged.issue(ANN, key.public_key(), "conveyor", time.time())
    presented = Presented(authority.pem, key_pem(key), chain)
    with pytest.raises(UnauthenticatedError, match="it was not issued by a trusted CA"):
        await ask(address, CallSecurity(router_name("conveyor"), lambda: presented))


async def test_join_tokens_cost_a_handshake_nothing(
    tmp_path: Path, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Anchors are built when the tokens change, because 100 tokens slowed every handshake."""
    read: list[bytes] = []
    real = credentials_module._configuration

    def configuration(offered: tuple[Identity, bytes]) -> grpc.ServerCertificateConfiguration:
        read.append(offered[1])
        return real(offered)

    monkeypatch.setattr(credentials_module, "_configuration", configuration)
    router = identity(tmp_path / "router", authority, ROUTER)
    ann = CallSecurity.to_routers(identity(tmp_path / "ann", authority, ANN))
    server = Server(
        "127.0.0.1:0",
        ServerOptions(credentials=router.server()),
        extra_interceptors=[CallerInterceptor(router)],
    )
    add_RouterAdminServicer_to_server(_Admin(), server.open())
    async with server:
        for tokens in (1, 2):
            for _ in range(3):
                assert await ask(server.address, ann) == "operator ann"
            assert len(read) == tokens
            root = anchor(str(tokens), new_key().public_key(), time.time())
            router._newcomers.known[str(tokens)] = root  # type: ignore[union-attr]


async def test_a_renewal_needs_no_restart(
    served, tmp_path: Path, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A channel uses the new certificate for its next call, while a stream continues."""
    monkeypatch.setattr(credentials_module, "LOOK_S", 0.0)
    address, _ = served
    mine = identity(tmp_path / "me", authority, ANN)
    async with LeaderChannel([address], security=CallSecurity.to_routers(mine)) as channel:
        stream = channel.stream_any(
            lambda one: RouterAdminStub(one).WatchEvents,
            admin_pb2.WatchEventsRequest(),
            silence_s=5,
        )
        assert (await anext(stream)).kind == "operator ann"
        identity(tmp_path / "me", authority, Principal(Role.OPERATOR, "ann2"))
        status = await channel.call_any(
            lambda one: RouterAdminStub(one).ClusterStatus, admin_pb2.ClusterStatusRequest()
        )
        assert status.role == "operator ann2"
        assert (await anext(stream)).kind == "operator ann"
        await stream.aclose()


async def test_a_stream_ends_with_the_certificate_that_opened_it(
    served, tmp_path: Path, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An open connection does not bypass the expiry, even while the server is sending."""
    address, _ = served
    monkeypatch.setattr(sys.modules[__name__], "PAUSE_S", 0.0)
    brief = identity(tmp_path / "brief", authority, ANN, lifetime_s=1.5)
    async with LeaderChannel([address], security=CallSecurity.to_routers(brief)) as channel:
        stream = channel.stream_any(
            lambda one: RouterAdminStub(one).WatchEvents,
            admin_pb2.WatchEventsRequest(),
            silence_s=5,
        )
        with pytest.raises(UnauthenticatedError, match="expired"):
            async for _ in stream:
                pass


async def test_a_stream_ends_with_the_authority_that_it_was_opened_by(
    served, tmp_path: Path, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The stream ends soon after its CA is removed. Clients of the new CA continue."""
    monkeypatch.setattr(credentials_module, "LOOK_S", 0.0)
    monkeypatch.setattr(credentials_module, "WATCH_S", 0.1)
    address, router = served
    newer = Authority.create(time.time())
    both = authority.pem + newer.pem

    async def until_refused(credentials: Credentials, seen: asyncio.Queue[str]) -> str:
        security = CallSecurity.to_routers(credentials)
        async with LeaderChannel([address], security=security) as channel:
            with pytest.raises(UnauthenticatedError) as refusal:
                async for event in channel.stream_any(
                    lambda one: RouterAdminStub(one).WatchEvents,
                    admin_pb2.WatchEventsRequest(),
                    silence_s=5,
                ):
                    seen.put_nowait(event.kind)
        return str(refusal.value)

    write_whole(router.files.authorities, both)
    identity(tmp_path / "bob", newer, Principal(Role.OPERATOR, "bob"))
    write_whole(tmp_path / "bob" / "authorities.pem", both)
    bob = Credentials(IdentityFiles.within(tmp_path / "bob"), "conveyor")
    of_ann: asyncio.Queue[str] = asyncio.Queue()
    of_bob: asyncio.Queue[str] = asyncio.Queue()
    async with asyncio.TaskGroup() as group:
        ann = identity(tmp_path / "ann", authority, ANN)
        refused = group.create_task(until_refused(ann, of_ann))
        staying = group.create_task(until_refused(bob, of_bob))
        assert await of_ann.get() == "operator ann"
        assert await of_bob.get() == "operator bob"
        identity(tmp_path / "router", newer, ROUTER)
        async with asyncio.timeout(5):
            assert "it was not issued by a trusted CA" in await refused
        for _ in range(of_bob.qsize() + 3):
            await of_bob.get()
        staying.cancel()
    with pytest.raises(UnreachableError):
        await ask(address, CallSecurity.to_routers(ann))


async def test_a_watch_moves_to_the_new_certificate_by_itself(
    served, tmp_path: Path, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The watch therefore survives the expiry of the old certificate."""
    monkeypatch.setattr(credentials_module, "LOOK_S", 0.0)
    address, _ = served
    mine = identity(tmp_path / "me", authority, ANN)
    async with LeaderChannel([address], security=CallSecurity.to_routers(mine)) as channel:
        for name in ("ann", "ann2"):
            seen = [
                event.kind
                async for event in channel.stream_any(
                    lambda one: RouterAdminStub(one).WatchEvents,
                    admin_pb2.WatchEventsRequest(),
                    silence_s=5,
                    movable=True,
                )
                if identity(tmp_path / "me", authority, Principal(Role.OPERATOR, name + "2"))
            ]
            assert set(seen) == {f"operator {name}"}


async def test_whoever_is_revoked_loses_his_streams_and_every_call(
    served, tmp_path: Path, authority: Authority
) -> None:
    """Revocation is immediate, and covers a certificate issued shortly afterwards.

    Such a certificate may come from a router that lags or whose clock differs. A later one is
    valid.
    """
    address, router = served
    ann = identity(tmp_path / "ann", authority, ANN)
    async with LeaderChannel([address], security=CallSecurity.to_routers(ann)) as channel:
        stream = channel.stream_any(
            lambda one: RouterAdminStub(one).WatchEvents,
            admin_pb2.WatchEventsRequest(),
            silence_s=5,
        )
        await anext(stream)
        router.revoke({ANN.path: time.time() + 1, "/operator/bob": time.time()})
        with pytest.raises(UnauthenticatedError, match="certificates of operator ann were revoked"):
            async for _ in stream:
                pass
        with pytest.raises(UnauthenticatedError, match="were revoked"):
            await ask(address, CallSecurity.to_routers(ann))
    router.revoke({ANN.path: time.time() - 60})
    with pytest.raises(UnauthenticatedError, match="were revoked"):
        await ask(address, CallSecurity.to_routers(ann))
    router.revoke({ANN.path: time.time() - SKEW_S - 60})
    assert await ask(address, CallSecurity.to_routers(ann)) == "operator ann"


async def test_files_that_cannot_be_used_leave_the_old_ones_in_force(
    tmp_path: Path, authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    """The three files cannot be replaced atomically."""
    own = identity(tmp_path, authority, ANN)
    before = own.newest()
    write_whole(own.files.key, key_pem(new_key()), private=True)
    own.refresh()
    own.refresh()
    assert own.newest() is before
    assert [one.message for one in caplog.records] == [
        f"keeping the current certificate: the key {own.files.key} does not match the certificate"
        f" {own.files.certificate}"
    ]


async def test_a_key_is_its_owners_alone(tmp_path: Path, authority: Authority) -> None:
    """The key and its directory are private from the moment they are created."""
    own = identity(tmp_path / "new", authority, ANN)
    assert own.files.key.stat().st_mode & 0o777 == 0o600
    assert own.files.key.parent.stat().st_mode & 0o777 == 0o700
    assert "PRIVATE" not in repr(own.newest())


async def test_older_versions_of_tls_are_refused(tmp_path: Path, authority: Authority) -> None:
    """gRPC accepts TLS 1.2 and only reports the version, so Conveyor must reject it."""
    own = identity(tmp_path, authority, ANN)
    context = {"transport_security_type": [b"ssl"], "x509_pem_cert": [own.newest().chain_pem]}
    assert own.caller({**context, "ssl_tls_version": [b"TLSv1.3"]}).principal == ANN
    other = identity(tmp_path, authority, ANN)
    with pytest.raises(ValueError, match=r"uses TLSv1\.2, not TLSv1\.3"):
        other.caller({**context, "ssl_tls_version": [b"TLSv1.2"]})


async def test_a_sidecar_lets_nobody_of_another_namespace_in(
    tmp_path: Path, authority: Authority
) -> None:
    """This applies to all calls, because lanes and accounts name no namespace."""
    own = identity(tmp_path / "own", authority, Principal(Role.SIDECAR, "a", "shop"))
    server = Server(
        "127.0.0.1:0",
        ServerOptions(credentials=own.server()),
        extra_interceptors=[CallerInterceptor(own)],
    )

    async def greet(request: bytes, context: object) -> bytes:
        return str(caller()).encode()

    handlers = {"Greet": grpc.unary_unary_rpc_method_handler(greet)}
    name = "conveyor.service.v1.DataPlane"
    server.open().add_generic_rpc_handlers((grpc.method_handlers_generic_handler(name, handlers),))

    async def meet(namespace: str) -> bytes:
        peer = identity(tmp_path / namespace, authority, Principal(Role.SIDECAR, "b", namespace))
        security = CallSecurity.to_sidecars(peer, "shop")
        async with LeaderChannel([server.address], security=security) as channel:
            return await channel.call_any(lambda one: one.unary_unary(f"/{name}/Greet"), b"")

    async with server:
        assert await meet("shop") == b"sidecar b of namespace shop"
        with pytest.raises(DeniedError, match="has no access to the namespace 'shop'"):
            await meet("bank")


async def test_a_sidecar_answers_people_by_way_of_a_router(
    tmp_path: Path, authority: Authority
) -> None:
    """A router may read dead letters only on behalf of a dashboard user."""
    own = identity(tmp_path / "a", authority, Principal(Role.SIDECAR, "a", "shop"))
    router = identity(tmp_path / "router", authority, ROUTER)
    server = Server(
        "127.0.0.1:0",
        ServerOptions(credentials=own.server()),
        extra_interceptors=[CallerInterceptor(own)],
    )

    async def listed(request: bytes, context: object) -> bytes:
        return str(caller()).encode()

    handlers = {"ListGroups": grpc.unary_unary_rpc_method_handler(listed)}
    name = "conveyor.control.v1.DeadLetters"
    server.open().add_generic_rpc_handlers((grpc.method_handlers_generic_handler(name, handlers),))

    async def told(who: Principal | None) -> bytes:
        security = CallSecurity.to_sidecars(router)
        metadata = None if who is None else [(FOR_KEY, who.path)]
        channel = LeaderChannel([server.address], security=security, metadata=metadata)
        async with channel:
            return await channel.call_any(lambda one: one.unary_unary(f"/{name}/ListGroups"), b"")

    async with server:
        assert await told(ANN) == b"operator ann"
        with pytest.raises(DeniedError, match="router 1 may not call ListGroups"):
            await told(None)
        with pytest.raises(DeniedError, match="has no access to the namespace 'shop'"):
            await told(Principal(Role.OPERATOR, "bob", "bank"))


async def test_an_authority_is_replaced_once_everybody_believes_the_next(
    tmp_path: Path, authority: Authority
) -> None:
    """A client that trusts only the old CA cannot call a router that uses the new one."""
    newer = Authority.create(time.time())
    router = identity(tmp_path / "router", newer, ROUTER)
    write_whole(router.files.authorities, newer.pem + authority.pem)
    router.refresh()
    server = Server(
        "127.0.0.1:0",
        ServerOptions(credentials=router.server()),
        extra_interceptors=[CallerInterceptor(router)],
    )
    add_RouterAdminServicer_to_server(_Admin(), server.open())
    ann = identity(tmp_path / "ann", authority, ANN)
    async with server:
        with pytest.raises(UnreachableError):
            await ask(server.address, CallSecurity.to_routers(ann))
        write_whole(ann.files.authorities, authority.pem + newer.pem)
        ann.refresh()
        assert await ask(server.address, CallSecurity.to_routers(ann)) == "operator ann"
