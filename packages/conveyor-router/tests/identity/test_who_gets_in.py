"""Which clients a router admits on its two ports over real TLS, and the codes for others.

gRPC clients see every failed handshake as UNAVAILABLE.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
import struct
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.x509.oid import ExtendedKeyUsageOID
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc
from harness.issuing_router import ANN, IssuingRouter, code_of

from conveyor_grpc.identity.access import ALLOWED
from conveyor_grpc.identity.authority import key_pem, new_key
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.wire import admin_pb2, identity_pb2
from conveyor_grpc.wire.admin_pb2_grpc import RouterAdminStub
from conveyor_grpc.wire.identity_pb2_grpc import IdentityServiceStub
from conveyor_raft.testing.certificates import Authority, Issued
from conveyor_raft.wire import admin_pb2 as raft_admin_pb2
from conveyor_raft.wire import backup_pb2, raft_pb2
from conveyor_raft.wire.raft_pb2_grpc import RaftStub

pytestmark = [pytest.mark.asyncio, pytest.mark.processes]
UNAVAILABLE = grpc.StatusCode.UNAVAILABLE
UNAUTHENTICATED = grpc.StatusCode.UNAUTHENTICATED
DENIED = grpc.StatusCode.PERMISSION_DENIED
EVE = Principal(Role.READER, "eve")
SHOP = Principal(Role.SIDECAR, "shop-1", "shop")
GOOD = "spiffe://conveyor/operator/ann"
RAFT = [
    f"/{service.full_name}/{method.name}"
    for file in (raft_pb2, raft_admin_pb2, backup_pb2)
    for service in file.DESCRIPTOR.services_by_name.values()
    for method in service.methods
]


async def status(channel: grpc.aio.Channel) -> Any:
    return await RouterAdminStub(channel).ClusterStatus(
        admin_pb2.ClusterStatusRequest(), timeout=10
    )


def self_signed() -> Issued:
    """Return a self-signed certificate."""
    key, name = new_key(), x509.Name([])
    now = datetime.now(UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(hours=1))
        .not_valid_after(now + timedelta(hours=1))
        .add_extension(
            x509.SubjectAlternativeName([x509.UniformResourceIdentifier(GOOD)]), critical=False
        )
        .sign(key, hashes.SHA256())
    )
    return Issued(certificate.public_bytes(serialization.Encoding.PEM), key_pem(key))


@pytest.mark.long
async def test_strangers_and_odd_certificates_are_refused(secured: IssuingRouter) -> None:
    """Tests the client port. `conveyor-raft/tests/transport/test_tls.py` tests the other."""
    issuer = secured.issuer
    both = {"uris": [GOOD]}
    strangers: dict[str, Issued | None] = {
        "no certificate": None,
        "another authority": Authority("conveyor").issue(**both),
        "expired": issuer.issue(**both, valid_for=-1),
        "not yet valid": issuer.issue(**both, valid_from=3_600),
        "for servers only": issuer.issue(**both, purposes=[ExtendedKeyUsageOID.SERVER_AUTH]),
        "self-signed": self_signed(),
    }
    shapes = {
        "an authority's": issuer.issue(**both, authority=True),
        "two URIs": issuer.issue(uris=[GOOD, GOOD + "2"]),
        "no URI": issuer.issue(),
        **{
            uri[:80]: issuer.issue(uris=[uri])
            for uri in (
                "http://conveyor/operator/ann",
                "spiffe://conveyor/x/../operator/ann",
                "spiffe://conveyor/%2e%2e/operator/ann",
                "spiffe://CONVEYOR/operator/ann",
                "spiffe://me@conveyor/operator/ann",
                "spiffe://conveyor/operator/" + 3_000 * "a",
                "spiffe://conveyor",
            )
        },
    }
    async with grpc.aio.insecure_channel(secured.address) as channel:
        assert await code_of(status(channel)) is UNAVAILABLE
    found = {}
    for name, issued in {**strangers, **shapes}.items():
        async with secured.dial(issued) as channel:
            found[name] = await code_of(status(channel))
    assert found == dict.fromkeys(strangers, UNAVAILABLE) | dict.fromkeys(shapes, UNAUTHENTICATED)
    async with secured.dial(issuer.issue(**both)) as channel:
        assert (await status(channel)).role == "leader"


@pytest.mark.long
async def test_nobody_but_routers_calls_the_port_of_raft(secured: IssuingRouter) -> None:
    """Sidecars and users are denied for every method, including future ones."""

    async def nothing() -> AsyncIterator[bytes]:
        yield b""

    async with secured.dial(secured.issue(ANN)) as asking:
        before = await status(asking)
        for who in (SHOP, ANN, EVE):
            async with secured.dial(secured.issue(who), secured.raft_address) as channel:
                for method in RAFT:
                    call = channel.stream_stream(method)(nothing(), timeout=30)
                    assert await code_of(call.read()) is DENIED, method
        after = await status(asking)
    assert (after.term, after.members, after.role) == (before.term, before.members, "leader")


@pytest.mark.long
async def test_a_router_speaks_for_itself_alone(secured: IssuingRouter) -> None:
    """Node 3's certificate cannot be used to act as node 2."""
    third = secured.issue(Principal(Role.ROUTER, "3"))
    async with secured.dial(third, secured.raft_address) as channel:
        stub = RaftStub(channel)

        async def packets() -> AsyncIterator[raft_pb2.Packet]:
            yield raft_pb2.Packet(greeting=raft_pb2.Greeting(sender=2, to=1))

        hello = raft_pb2.HelloRequest(member=raft_pb2.Member(node_id=2))
        assert await code_of(stub.Hello(hello, timeout=10)) is DENIED
        assert await code_of(stub.Exchange(packets(), timeout=10).read()) is DENIED
        hello.member.node_id = 3
        assert await code_of(stub.Hello(hello, timeout=10)) is grpc.StatusCode.OK


async def watching(channel: grpc.aio.Channel) -> Any:
    """Open an event stream, and return it once it is established."""
    stream = RouterAdminStub(channel).WatchEvents(admin_pb2.WatchEventsRequest())
    await stream.read()
    return stream


async def ended(stream: Any) -> grpc.StatusCode:
    """Return the code with which a stream ends."""
    try:
        while await stream.read() is not grpc.aio.EOF:
            pass
    except grpc.aio.AioRpcError as error:
        return error.code()
    return grpc.StatusCode.OK


@pytest.mark.long
async def test_a_connection_does_not_outlive_its_certificate(secured: IssuingRouter) -> None:
    """Open streams end, and the next call on the same connection is rejected."""
    brief = secured.issue(ANN, valid_for=3)
    async with secured.dial(brief) as channel:
        stream = await watching(channel)
        async with asyncio.timeout(10):
            assert await ended(stream) is UNAUTHENTICATED
        assert await code_of(status(channel)) is UNAUTHENTICATED


@pytest.mark.long
async def test_who_is_revoked_is_out_within_seconds(secured: IssuingRouter) -> None:
    """The identity's streams end, and its next call is rejected."""
    bob = secured.issue(Principal(Role.OPERATOR, "bob"))
    async with secured.dial(bob) as channel, secured.dial(secured.issue(ANN)) as deciding:
        stream = await watching(channel)
        request = identity_pb2.RevokeRequest(role="operator", name="bob", reason="left")
        await IdentityServiceStub(deciding).Revoke(request, timeout=10)
        async with asyncio.timeout(5):
            assert await ended(stream) is UNAUTHENTICATED
        assert await code_of(status(channel)) is UNAUTHENTICATED
        assert await code_of(status(deciding)) is grpc.StatusCode.OK


def _literal(name: bytes, value: bytes) -> bytes:
    return b"\0" + bytes([len(name)]) + name + bytes([len(value)]) + value


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return struct.pack(">I", len(payload))[1:] + struct.pack(">BBI", kind, flags, stream) + payload


CALL = b"".join(
    (
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        _frame(4, 0, 0, b""),
        _frame(
            1,
            4,
            1,
            _literal(b":method", b"POST")
            + _literal(b":scheme", b"https")
            + _literal(b":path", b"/conveyor.control.v1.RouterAdmin/ClusterStatus")
            + _literal(b":authority", b"router.conveyor")
            + _literal(b"te", b"trailers")
            + _literal(b"content-type", b"application/grpc"),
        ),
        _frame(0, 1, 1, bytes(5)),
    )
)
"""A raw HTTP/2 `ClusterStatus` call, for clients that the gRPC library cannot emulate."""


def answer_to(
    secured: IssuingRouter, folder: Path, version: ssl.TLSVersion, *, alpn: bool = True
) -> bytes:
    """Return what a client with one TLS version receives, or nothing if it is disconnected."""
    issued = secured.issue(ANN)
    (folder / "pair.pem").write_bytes(issued.certificate + issued.key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=secured.issuer.pem.decode())
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    context.load_cert_chain(folder / "pair.pem")
    context.minimum_version = context.maximum_version = version
    if alpn:
        context.set_alpn_protocols(["h2"])
    host, _, port = secured.address.rpartition(":")
    heard = b""
    with socket.create_connection((host, int(port)), timeout=10) as plain:
        try:
            with context.wrap_socket(plain, server_hostname="router.conveyor") as connection:
                connection.sendall(CALL)
                while b"grpc-status" not in heard and (data := connection.recv(65_536)):
                    heard += data
        except (ssl.SSLError, ConnectionError):
            return b""
    return heard


@pytest.mark.long
@pytest.mark.filterwarnings("ignore:ssl.TLSVersion.TLSv1_1 is deprecated")
async def test_only_tls_1_3_is_spoken(secured: IssuingRouter, tmp_path: Path) -> None:
    """The library would accept 1.2, so the router rejects it with a status code."""
    newest = await asyncio.to_thread(answer_to, secured, tmp_path, ssl.TLSVersion.TLSv1_3)
    assert b"grpc-status\x010" in newest
    older = await asyncio.to_thread(answer_to, secured, tmp_path, ssl.TLSVersion.TLSv1_2)
    assert b"grpc-status\x02%d" % UNAUTHENTICATED.value[0] in older
    assert b"not TLSv1.3" in older
    oldest = await asyncio.to_thread(answer_to, secured, tmp_path, ssl.TLSVersion.TLSv1_1)
    assert not oldest
    for version in (ssl.TLSVersion.TLSv1_3, ssl.TLSVersion.TLSv1_2):
        assert not await asyncio.to_thread(answer_to, secured, tmp_path, version, alpn=False)


@pytest.mark.long
async def test_nobody_is_led_from_http_1_to_plain_http_2(secured: IssuingRouter) -> None:
    """Neither an upgrade nor prior knowledge yields plaintext HTTP/2."""
    host, _, port = secured.address.rpartition(":")
    upgrade = (
        b"GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\n"
        b"HTTP2-Settings: AAMAAABkAAQAAP__\r\n\r\n"
    )
    for words in (upgrade, CALL):
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(words)
        async with asyncio.timeout(10):
            try:
                heard = await reader.read()
            except ConnectionError:
                heard = b""
        assert b"101" not in heard
        assert b"grpc-status" not in heard
        writer.close()


@pytest.mark.long
async def test_only_readers_see_what_there_is_and_nothing_is_for_debugging(
    secured: IssuingRouter,
) -> None:
    """Reflection lists what `access` knows. There is no channelz, and the Raft port has neither."""
    listing = reflection_pb2.ServerReflectionRequest(list_services="")

    async def services(issued: Issued, address: str = "") -> tuple[grpc.StatusCode, set[str]]:
        async with secured.dial(issued, address) as channel:
            stub = reflection_pb2_grpc.ServerReflectionStub(channel)
            call = stub.ServerReflectionInfo(iter([listing]), timeout=10)
            try:
                answer = await call.read()
            except grpc.aio.AioRpcError as error:
                return error.code(), set()
            return grpc.StatusCode.OK, {one.name for one in answer.list_services_response.service}

    known = {method.split("/")[1] for method in ALLOWED}
    for who in (ANN, EVE):
        code, found = await services(secured.issue(who))
        assert code is grpc.StatusCode.OK
        assert "conveyor.control.v1.RouterAdmin" in found
        assert found <= known
    assert (await services(secured.issue(SHOP)))[0] is DENIED
    router = Principal(Role.ROUTER, "1")
    assert (await services(secured.issue(router)))[0] is DENIED
    unimplemented = grpc.StatusCode.UNIMPLEMENTED
    assert (await services(secured.issue(router), secured.raft_address))[0] is unimplemented
    for method in (
        "/grpc.channelz.v1.Channelz/GetServers",
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
        "/conveyor.control.v1.Debug/Fail",
    ):
        async with secured.dial(secured.issue(ANN)) as channel:
            call = channel.unary_unary(method)(b"", timeout=10)
            assert await code_of(call) is unimplemented
