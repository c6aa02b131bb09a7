"""Mutual TLS between nodes over real sockets: authentication and renewal."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest
import pytest_asyncio
from cryptography.x509.oid import ExtendedKeyUsageOID

from conveyor_raft.core.types import NodeId
from conveyor_raft.testing.certificates import Authority, Issued, write
from conveyor_raft.transport.codec import encode_greeting
from conveyor_raft.transport.credentials import Credentials
from conveyor_raft.transport.grpc import GrpcTransport
from conveyor_raft.wire import raft_pb2 as pb
from conveyor_raft.wire import raft_pb2_grpc

pytestmark = pytest.mark.asyncio
Listener = Any
AUTHORITY = Authority()


class Nodes:
    """TLS transports, each with its own certificate directory."""

    def __init__(self, folder: Path, listener: Callable[..., Listener]) -> None:
        self._folder = folder
        self._listener = listener
        self.transports: dict[int, GrpcTransport] = {}
        self.listeners: dict[int, Listener] = {}

    def folder(self, node_id: int) -> Path:
        return self._folder / str(node_id)

    async def start(
        self,
        node_id: int,
        *,
        authority: Authority = AUTHORITY,
        wall: Callable[[], float] | None = None,
        claims: int | None = None,
    ) -> GrpcTransport:
        """Start a node with the certificate of `node_id` that may claim another ID."""
        tls = authority.write(self.folder(node_id), node_id)
        clock = {} if wall is None else {"wall": wall}
        credentials = Credentials(tls, NodeId(node_id), **clock)
        transport = GrpcTransport("127.0.0.1:0", credentials=credentials)
        one = self._listener(claims or node_id)
        one.address = await transport.start(one)
        self.transports[node_id], self.listeners[node_id] = transport, one
        return transport

    def connect(self, *node_ids: int) -> None:
        members = [one.member() for one in self.listeners.values()]
        for node_id in node_ids or self.transports:
            self.transports[node_id].connect(self.listeners[node_id].own, members)

    async def connected(self) -> None:
        for one in self.listeners.values():
            await one.until(lambda one=one: sum(one.peers.values()) == len(self.listeners) - 1)

    async def meet(self, start: int, to: int) -> None:
        """Send a message and wait until it arrives."""
        one, other = self.listeners[start], self.listeners[to]
        before = len(other.messages)
        self.transports[start].send(one.message(to))
        await other.until(lambda: len(other.messages) > before)


@pytest_asyncio.fixture
async def nodes(tmp_path: Path, listener: Callable[..., Listener]) -> AsyncIterator[Nodes]:
    every = Nodes(tmp_path, listener)
    yield every
    for transport in every.transports.values():
        await transport.close()


async def test_nodes_meet_by_certificate(nodes: Nodes) -> None:
    """Nodes with valid certificates exchange Hello and messages in both directions."""
    first = await nodes.start(1)
    await nodes.start(2)
    one, other = nodes.listeners[1], nodes.listeners[2]
    assert await first.hello(other.address, one.member()) == other.hello()
    nodes.connect()
    await nodes.connected()
    await nodes.meet(1, 2)
    await nodes.meet(2, 1)
    assert first.statistics()["tls_expires_at"] > time.time()


def plain(address: str) -> grpc.aio.Channel:
    return grpc.aio.insecure_channel(address)


def secured(issued: Issued | None, authorities: bytes = AUTHORITY.pem, name: int = 2) -> Any:
    """Return a function that opens a channel as an external program would."""

    def dial(address: str) -> grpc.aio.Channel:
        pair = () if issued is None else (issued.key, issued.certificate)
        credentials = grpc.ssl_channel_credentials(authorities, *pair)
        override = ("grpc.ssl_target_name_override", f"node-{name}.raft.conveyor")
        return grpc.aio.secure_channel(address, credentials, options=[override])

    return dial


ONE = {"uris": ["spiffe://conveyor/raft/node/1"], "dns_names": ["node-1.raft.conveyor"]}
NOBODY = (
    "http://conveyor/raft/node/1",
    "spiffe://conveyor/x/../raft/node/1",
    "spiffe://conveyor/%2e%2e/node/1",
    "spiffe://CONVEYOR/raft/node/1",
    "spiffe://me@conveyor/raft/node/1",
    "spiffe://conveyor",
    "spiffe://conveyor/" + 3_000 * "a",
    "spiffe://conveyor/raft/node/01",
    "spiffe://other/raft/node/1",
)
SERVER_ONLY = [ExtendedKeyUsageOID.SERVER_AUTH]


@pytest.mark.long
@pytest.mark.parametrize(
    ("dial", "code"),
    [
        (plain, grpc.StatusCode.UNAVAILABLE),
        (secured(None), grpc.StatusCode.UNAVAILABLE),
        (secured(Authority().issue_node(1)), grpc.StatusCode.UNAVAILABLE),
        (secured(AUTHORITY.issue(**ONE, valid_for=-1)), grpc.StatusCode.UNAVAILABLE),
        (secured(AUTHORITY.issue(**ONE, valid_from=3_600)), grpc.StatusCode.UNAVAILABLE),
        (secured(AUTHORITY.issue(**ONE, purposes=SERVER_ONLY)), grpc.StatusCode.UNAVAILABLE),
        (secured(AUTHORITY.issue(**ONE, authority=True)), grpc.StatusCode.UNAUTHENTICATED),
        (secured(AUTHORITY.issue(dns_names=ONE["dns_names"])), grpc.StatusCode.UNAUTHENTICATED),
        (
            secured(AUTHORITY.issue(uris=["spiffe://conveyor/ns/shop/sidecar/a"])),
            grpc.StatusCode.PERMISSION_DENIED,
        ),
        (
            secured(AUTHORITY.issue(uris=["spiffe://conveyor/operator/ann"])),
            grpc.StatusCode.PERMISSION_DENIED,
        ),
        *(
            (secured(AUTHORITY.issue(uris=[uri])), grpc.StatusCode.UNAUTHENTICATED)
            for uri in NOBODY
        ),
        (secured(AUTHORITY.issue_node(3)), grpc.StatusCode.PERMISSION_DENIED),
    ],
    ids=[
        "plaintext",
        "no certificate",
        "another authority",
        "expired",
        "not yet valid",
        "for servers only",
        "an authority",
        "no URI",
        "a sidecar",
        "an operator",
        *(uri[:60] for uri in NOBODY),
        "another node",
    ],
)
async def test_strangers_get_nowhere(nodes: Nodes, dial: Any, code: grpc.StatusCode) -> None:
    """Every RPC rejects a client without the right node certificate."""
    transport = await nodes.start(2)
    other = nodes.listeners[2]
    greeting = encode_greeting(other.own._replace(node_id=NodeId(1)), NodeId(2))
    beat = pb.Message(heartbeat=pb.Heartbeat(session=1))

    async def stream(first: Any) -> AsyncIterator[Any]:
        yield first

    async with dial(other.address) as channel:
        stub = raft_pb2_grpc.RaftStub(channel)
        hello = pb.HelloRequest(member=pb.Member(node_id=1))
        header = pb.SnapshotHeader(greeting=greeting, size=1)
        packet = pb.Packet(greeting=greeting, messages=[beat])
        calls: list[Any] = [
            stub.Hello(hello, timeout=10),
            stub.AskSnapshotOffset(header, timeout=10),
            stub.SendSnapshot(stream(pb.SnapshotChunk(header=header)), timeout=10),
            stub.Exchange(stream(packet), timeout=10).read(),
        ]
        for call in calls:
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await call
            assert caught.value.code() is code
    assert not other.messages
    assert not other.snapshots
    if code is not grpc.StatusCode.UNAVAILABLE:
        assert transport.statistics()["refused_certificate"] == len(calls)


async def test_another_node_at_the_address_is_not_spoken_to(nodes: Nodes) -> None:
    """The client rejects a server whose certificate belongs to another node."""
    await nodes.start(1)
    await nodes.start(3, claims=2)
    one, impostor = nodes.listeners[1], nodes.listeners[3]
    nodes.connect(1)
    for _ in range(20):
        nodes.transports[1].send(one.message(2))
        await asyncio.sleep(0.01)
    assert not one.peers
    assert not impostor.messages
    with pytest.raises(OSError, match="node 2 responds there with node 3's certificate"):
        await nodes.transports[1].hello(impostor.address, one.member())


async def test_hello_says_what_is_wrong_with_a_certificate(nodes: Nodes) -> None:
    """A failed Hello explains the certificate problem."""
    first = await nodes.start(1)
    await nodes.start(2, authority=Authority("foreign"))
    one, other = nodes.listeners[1], nodes.listeners[2]
    with pytest.raises(
        OSError, match="cannot verify the server's certificate: unable to get local issuer"
    ):
        await first.hello(other.address, one.member())
    with pytest.raises(OSError):  # Nothing listens here.
        await first.hello("127.0.0.1:1", one.member())


@asynccontextmanager
async def chatting(nodes: Nodes) -> AsyncIterator[None]:
    """Make every node send messages to every other node continuously."""

    async def chat() -> None:
        number = 0
        while True:
            for start, transport in nodes.transports.items():
                for to in nodes.transports.keys() - {start}:
                    number += 1
                    transport.send(nodes.listeners[start].message(to, term=number))
            await asyncio.sleep(0.005)

    task = asyncio.get_running_loop().create_task(chat())
    yield
    task.cancel()


@pytest.mark.long
async def test_renewal_loses_no_message_and_no_connection(nodes: Nodes) -> None:
    """Renewing certificates and rotating the CA under load loses no message or connection."""
    for node_id in (1, 2, 3):
        await nodes.start(node_id)
    nodes.connect()
    await nodes.connected()
    second = Authority("second")
    both = AUTHORITY.pem + second.pem
    steps = [
        (AUTHORITY, AUTHORITY.pem),
        (AUTHORITY, both),
        (second, both),
        (second, second.pem),
    ]
    ups = {node_id: one.ups for node_id, one in nodes.listeners.items()}
    async with chatting(nodes):
        for authority, authorities in steps:
            for node_id, transport in nodes.transports.items():
                authority.write(nodes.folder(node_id), node_id, authorities=authorities)
                assert await transport.renew()
            for one in nodes.listeners.values():
                before = len(one.messages)
                await one.until(lambda one=one, before=before: len(one.messages) > before + 40)
    for node_id, one in nodes.listeners.items():
        assert one.ups == ups[node_id], "a connection was lost"
        for sender in nodes.transports.keys() - {node_id}:
            # Messages may be reordered when a TCP connection takes over from a stream.
            terms = sorted(message.term for message in one.messages if message.sender == sender)
            assert terms == list(range(terms[0], terms[-1] + 1, 6)), "each comes, and comes once"
        assert nodes.transports[node_id].statistics()["messages_dropped"] == 0


async def test_streams_of_a_dropped_authority_are_cut(nodes: Nodes) -> None:
    """A connection is closed when its CA is no longer trusted."""
    await nodes.start(1)
    await nodes.start(2)
    nodes.connect()
    await nodes.connected()
    second = Authority("second")
    write(nodes.folder(2), second.issue_node(2), second.pem)
    assert await nodes.transports[2].renew()
    await nodes.listeners[1].until(lambda: not nodes.listeners[1].peers[2])
    assert nodes.transports[2].statistics()["refused_certificate"] >= 1


async def test_a_clock_that_is_set_back_cuts_nothing(nodes: Nodes) -> None:
    """Setting the clock back does not invalidate an established connection."""
    shift = 0.0
    await nodes.start(1)
    second = await nodes.start(2, wall=lambda: time.time() + shift)
    nodes.connect()
    await nodes.connected()
    shift = -1_000_000.0
    nodes.listeners[2].messages.clear()
    assert second._credentials is not None
    second._credentials.recheck()
    for _ in range(5):
        await nodes.meet(1, 2)
    assert "refused_certificate" not in second.statistics()


async def test_intermediate_authorities_come_with_the_certificate(nodes: Nodes) -> None:
    """Nodes that trust only the root accept a certificate with its intermediate CA."""
    middle = Authority("middle", parent=AUTHORITY)

    class Chained(Authority):
        def issue_node(self, node_id: int, **fields: Any) -> Issued:
            leaf, key = middle.issue_node(node_id, **fields)
            return Issued(leaf + middle.pem, key)

    chained = Chained()
    chained.pem = AUTHORITY.pem
    await nodes.start(1, authority=chained)
    await nodes.start(2, authority=chained)
    nodes.connect()
    await nodes.connected()
    await nodes.meet(1, 2)


async def test_streams_of_an_expired_certificate_are_cut(nodes: Nodes) -> None:
    """A connection is closed when the peer's certificate expires."""
    shift = 0.0
    await nodes.start(1)
    await nodes.start(2, wall=lambda: time.time() + shift)
    nodes.connect()
    await nodes.connected()
    shift = 100_000.0
    write(nodes.folder(2), AUTHORITY.issue_node(2, valid_for=200_000), AUTHORITY.pem)
    assert await nodes.transports[2].renew()  # This triggers the check at once.
    await nodes.listeners[1].until(lambda: not nodes.listeners[1].peers[2])
