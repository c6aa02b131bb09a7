"""Nodes are identified by certificate, and unusable credentials are rejected at startup."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from conveyor_control import tls as tls_module
from conveyor_control.errors import ClusterTlsError
from conveyor_control.members import NodeId
from conveyor_control.peer_channels import PeerChannels
from conveyor_control.tls import (
    NODE_ID_HEADER,
    ClusterTls,
    add_cluster_port,
    calling_node,
    cluster_tls,
    open_cluster_channel,
    set_cluster_tls,
)
from conveyor_raft.testing.certificates import Authority, Issued, write

AUTHORITY = Authority()
NAME = "conveyor"


def identity(node_id: int, authority: Authority = AUTHORITY) -> ClusterTls:
    issued = authority.issue_node(node_id)
    return ClusterTls.from_pem(issued.certificate, issued.key, authority.pem, NAME)


class WhoCalls(grpc.GenericRpcHandler):
    """A server that returns the caller's node ID, and offers an echo stream."""

    def __init__(self, tls: ClusterTls | None) -> None:
        self.tls = tls

    def service(self, details: Any) -> Any:
        if details.method == "/test/Who":
            return grpc.unary_unary_rpc_method_handler(self.who)
        return grpc.stream_stream_rpc_method_handler(self.echo)

    async def who(self, _: bytes, context: Any) -> bytes:
        return b"%d" % await calling_node(context, self.tls)

    async def echo(self, requests: AsyncIterator[bytes], context: Any) -> AsyncIterator[bytes]:
        async for request in requests:
            yield request


@asynccontextmanager
async def serving(tls: ClusterTls | None) -> AsyncIterator[str]:
    server = grpc.aio.server()
    server.add_generic_rpc_handlers((WhoCalls(tls),))
    port = add_cluster_port(server, "127.0.0.1:0", tls)
    await server.start()
    try:
        yield f"127.0.0.1:{port}"
    finally:
        await server.stop(None)


async def ask(channel: grpc.aio.Channel, *claims: str) -> int:
    metadata = [(NODE_ID_HEADER, claim) for claim in claims]
    return int(await channel.unary_unary("/test/Who")(b"", metadata=metadata, timeout=5))


async def refusal(channel: grpc.aio.Channel, *claims: str) -> grpc.StatusCode:
    async with channel:
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await ask(channel, *claims)
    return caught.value.code()


@pytest.mark.asyncio
async def test_a_caller_is_the_node_of_its_certificate_whatever_it_says() -> None:
    async with serving(identity(1)) as address:
        async with open_cluster_channel(address, NodeId(1), identity(2)) as channel:
            assert await ask(channel) == 2
            assert await ask(channel, "2") == 2
        one = open_cluster_channel(address, NodeId(1), identity(2))
        assert await refusal(one, "1") is grpc.StatusCode.PERMISSION_DENIED


@pytest.mark.asyncio
async def test_without_tls_a_caller_is_who_it_says() -> None:
    async with serving(None) as address, open_cluster_channel(address, NodeId(1)) as channel:
        assert await ask(channel, "7") == 7
        assert await ask(channel) == 0
        for claims in (["seven"], ["-1"], ["1", "2"], ["9" * 21]):
            again = open_cluster_channel(address, NodeId(1))
            assert await refusal(again, *claims) is grpc.StatusCode.UNAUTHENTICATED


@pytest.mark.asyncio
async def test_strangers_do_not_get_through() -> None:
    """A call fails in plaintext, with another CA, or if the wrong node responds."""
    async with serving(identity(1)) as address:
        for channel in (
            open_cluster_channel(address, NodeId(1)),
            open_cluster_channel(address, NodeId(1), identity(2, Authority("foreign"))),
            open_cluster_channel(address, NodeId(3), identity(2)),
        ):
            assert await refusal(channel, "2") is grpc.StatusCode.UNAVAILABLE


@pytest.mark.asyncio
async def test_new_files_are_for_new_connections_and_old_ones_go_on(tmp_path: Path) -> None:
    """After a change of CA, open connections continue, but old certificates cannot reconnect."""
    new = Authority("new")
    files = AUTHORITY.write(tmp_path, 1)
    paths = (files.certificate, files.key, files.ca)
    server = ClusterTls.from_files(*paths, NAME, reload_seconds=0)
    client = identity(2)
    channels = PeerChannels(client)
    async with serving(server) as address, channels.channel(NodeId(1), address) as old:
        stream = old.stream_stream("/test/Echo")()
        await stream.write(b"before")
        assert await stream.read() == b"before"

        write(tmp_path, new.issue_node(1), new.pem)
        late = open_cluster_channel(address, NodeId(1), identity(2))
        assert await refusal(late) is grpc.StatusCode.UNAVAILABLE

        issued = new.issue_node(2)
        client.renew(issued.certificate, issued.key, new.pem)
        async with channels.channel(NodeId(1), address) as fresh:
            assert fresh is not old
            assert await ask(fresh) == 2
        await stream.write(b"after")
        assert await stream.read() == b"after"
        await stream.done_writing()
    await channels.close()


def test_files_of_which_one_is_replaced_stay_unused(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    files = AUTHORITY.write(tmp_path, 1)
    tls = ClusterTls.from_files(files.certificate, files.key, files.ca, NAME, reload_seconds=0)
    before = tls.identity()
    issued = AUTHORITY.issue_node(1)
    files.key.write_bytes(issued.key)
    assert tls.identity() is tls.identity() is before
    assert len(caplog.records) == 1
    assert "does not belong to the certificate" in caplog.text
    files.certificate.write_bytes(issued.certificate)
    assert tls.identity().chain_pem == issued.certificate


def test_files_are_reloaded_only_after_the_reload_interval(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = SimpleNamespace(monotonic=lambda: 100.0, time=tls_module.time.time)
    monkeypatch.setattr(tls_module, "time", clock)
    files = AUTHORITY.write(tmp_path, 1)
    tls = ClusterTls.from_files(files.certificate, files.key, files.ca, NAME, reload_seconds=60)
    before = tls.identity()
    issued = AUTHORITY.issue_node(1)
    files.key.write_bytes(issued.key)
    files.certificate.write_bytes(issued.certificate)
    clock.monotonic = lambda: 159.0
    assert tls.identity() is before
    clock.monotonic = lambda: 160.0
    assert tls.identity().chain_pem == issued.certificate


GOOD = AUTHORITY.issue_node(1)


@pytest.mark.parametrize(
    ("given", "match"),
    [
        ({"key": b""}, "needs cert, key, ca and server_name; key is missing"),
        ({"server_name": "  "}, "server_name is missing"),
        ({"server_name": "no name"}, "'no name' is not a valid cluster name"),
        ({"server_name": "other"}, "issue one with the URI spiffe://other/raft/node/ID"),
        ({"cert": b"garbage"}, "cert contains no PEM certificates"),
        ({"ca": b"garbage"}, "ca contains no PEM certificates"),
        ({"key": b"garbage"}, "the key key cannot be read"),
        ({"key": AUTHORITY.issue_node(1).key}, "does not belong to the certificate"),
        ({"ca": Authority().pem}, "not issued by a trusted CA"),
    ],
)
def test_what_cannot_be_used_is_refused_at_once(given: dict[str, Any], match: str) -> None:
    good = {"cert": GOOD.certificate, "key": GOOD.key, "ca": AUTHORITY.pem, "server_name": NAME}
    with pytest.raises(ClusterTlsError, match=match):
        ClusterTls.from_pem(**{**good, **given})


def test_a_missing_file_is_named(tmp_path: Path) -> None:
    files = AUTHORITY.write(tmp_path, 1)
    files.ca.unlink()
    with pytest.raises(ClusterTlsError, match=r"authorities\.pem cannot be read: No such file"):
        ClusterTls.from_files(files.certificate, files.key, files.ca, NAME)


def test_another_nodes_certificate_is_no_renewal() -> None:
    tls = identity(1)
    other: Issued = AUTHORITY.issue_node(2)
    with pytest.raises(ClusterTlsError, match="belongs to node 2, but this is node 1"):
        tls.renew(other.certificate, other.key, AUTHORITY.pem)
    assert tls.node_id == 1
    assert b"PRIVATE" not in repr(tls.identity()).encode()


def test_a_process_has_one_identity(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tls_module, "_process", tls_module._Process())
    first = identity(1)
    set_cluster_tls(first)
    set_cluster_tls(ClusterTls.from_pem(*_pem(first), NAME))
    assert cluster_tls() is first
    with pytest.raises(ClusterTlsError, match="other TLS credentials, for node 1"):
        set_cluster_tls(identity(1))


def _pem(tls: ClusterTls) -> tuple[bytes, bytes, bytes]:
    now = tls.identity()
    return now.chain_pem, now.key_pem, now.authorities_pem


def test_who_speaks_in_the_clear_cannot_hide_it_later(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tls_module, "_process", tls_module._Process())

    async def call() -> None:
        await open_cluster_channel("127.0.0.1:1", NodeId(1)).close()

    asyncio.run(call())
    with pytest.raises(
        ClusterTlsError, match="already has a cluster server or channel without TLS"
    ):
        set_cluster_tls(identity(1))
