"""The TCP connection that accompanies a gRPC stream: admission, use and failure."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc
import pytest
import pytest_asyncio

from conveyor_raft.core.types import NodeId
from conveyor_raft.testing.certificates import Authority
from conveyor_raft.transport.codec import encode_greeting
from conveyor_raft.transport.credentials import Credentials
from conveyor_raft.transport.grpc import GrpcTransport
from conveyor_raft.transport.tcp import SendingConnection, TcpListener, connect
from conveyor_raft.wire import raft_pb2 as pb
from conveyor_raft.wire import raft_pb2_grpc

pytestmark = pytest.mark.asyncio
Listener = Any


class Pair:
    """Two nodes, of which the first sends to the second."""

    def __init__(self, first: GrpcTransport, second: GrpcTransport, a: Listener, b: Listener):
        self.first, self.second, self.a, self.b = first, second, a, b

    async def start(self) -> None:
        self.a.address = await self.first.start(self.a)
        self.b.address = await self.second.start(self.b)
        self.first.connect(self.a.own, [self.a.member(), self.b.member()])
        await self.a.until(lambda: self.a.peers.get(2) is True)

    @property
    def tcp(self) -> SendingConnection | None:
        line = self.first._peers[NodeId(2)]._line
        return None if line is None else line.tcp

    async def has_tcp(self, *, other_than: SendingConnection | None = None) -> SendingConnection:
        """Wait until there is a connection, and return it."""
        async with asyncio.timeout(10):
            while self.tcp is None or self.tcp is other_than:
                await asyncio.sleep(0.001)
        return self.tcp

    async def arrives(self) -> None:
        """Send a message and wait until it arrives."""
        before = len(self.b.messages)
        self.first.send(self.a.message(2))
        await self.b.until(lambda: len(self.b.messages) == before + 1)

    async def close(self) -> None:
        await self.first.close()
        await self.second.close()


@pytest_asyncio.fixture(params=["plain", "by certificate"])
async def pair(
    request: pytest.FixtureRequest, tmp_path: Path, listener: Callable[..., Listener]
) -> AsyncIterator[Pair]:
    authority, transports = Authority(), []
    for number in (1, 2):
        credentials = None
        if request.param != "plain":
            tls = authority.write(tmp_path / str(number), number)
            credentials = Credentials(tls, NodeId(number))
        transports.append(GrpcTransport("127.0.0.1:0", credentials=credentials))
    made = Pair(transports[0], transports[1], listener(1), listener(2))
    await made.start()
    yield made
    await made.close()


async def test_messages_take_the_connection(pair: Pair) -> None:
    """The TCP connection opens soon after the stream and carries the messages."""
    tcp = await pair.has_tcp()
    sent: list[Any] = []
    send = tcp.send
    tcp.send = lambda *message: (sent.append(message), send(*message))  # type: ignore[method-assign]
    await pair.arrives()
    assert len(sent) == 1
    assert pair.first.statistics()["messages_sent"] == 1
    assert pair.second.statistics()["messages_received"] == 1


async def test_the_stream_goes_on_without_the_connection(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Messages fall back to the stream until the TCP connection is reopened."""
    monkeypatch.setattr("conveyor_raft.transport.peer._BACK_OFF_SECONDS_MAX", 0.3)
    lost = await pair.has_tcp()
    lost.close()
    await lost.ended.wait()
    await pair.arrives()
    await pair.has_tcp(other_than=lost)
    await pair.arrives()
    assert pair.a.peers == {2: True}


async def test_damaged_bytes_end_the_stream(pair: Pair) -> None:
    """Corrupt bytes close the stream too, and the peer then reconnects."""
    tcp = await pair.has_tcp()
    assert tcp._transport is not None
    tcp._transport.write(bytes(100))
    await pair.a.until(lambda: pair.a.peers.get(2) is False)
    await pair.a.until(lambda: pair.a.peers.get(2) is True)
    assert pair.second.statistics()["refused_corrupt"] == 1
    assert pair.b.messages == []
    await pair.arrives()


async def test_what_finds_no_room_waits(pair: Pair) -> None:
    """Under backpressure, messages wait in the outbox and keep their order."""
    tcp = await pair.has_tcp()
    tcp.pause_writing()
    messages = [pair.a.message(2) for _ in range(3)]
    for message in messages:
        pair.first.send(message)
    await asyncio.sleep(0.05)
    assert pair.b.messages == []
    tcp.resume_writing()
    await pair.b.until(lambda: pair.b.messages == messages)


async def test_only_who_has_a_key_gets_in(listener: Callable[..., Listener]) -> None:
    """A wrong key, the key of an ended stream and a forwarded port get no connection."""
    one = listener(2)
    transport = GrpcTransport("127.0.0.1:0")
    one.address = await transport.start(one)
    async with grpc.aio.insecure_channel(one.address) as channel:
        stream = raft_pb2_grpc.RaftStub(channel).Exchange()
        await stream.write(pb.Packet(greeting=encode_greeting(listener(1).own, NodeId(2))))
        offer = (await stream.read()).tcp
        assert await connect("127.0.0.1:1", offer) is None
        wrong = pb.TcpOffer(port=offer.port, key=bytes(16), beside_port=offer.beside_port)
        assert await connect(one.address, wrong) is None
        connection = await connect(one.address, offer)
        assert connection is not None
        stream.cancel()
        await connection.ended.wait()
        assert await connect(one.address, offer) is None
    await transport.close()


async def test_who_has_shown_no_key_is_let_go_of_with_the_node(
    listener: Callable[..., Listener],
) -> None:
    """Closing the transport closes connections that have not yet sent a key."""
    pair = Pair(
        GrpcTransport("127.0.0.1:0"), GrpcTransport("127.0.0.1:0"), listener(1), listener(2)
    )
    await pair.start()
    await pair.has_tcp()
    reader, writer = await asyncio.open_connection("127.0.0.1", pair.second._tcp._port)
    async with asyncio.timeout(10):
        while len(pair.second._tcp._connected) < 2:
            await asyncio.sleep(0.001)
        await pair.close()
        assert not pair.second._tcp._connected
        with suppress(ConnectionError):
            assert await reader.read() == b""
    writer.close()


async def test_a_node_that_offers_nothing_is_served_by_the_stream(
    listener: Callable[..., Listener], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node that offers no TCP connection, like the first release, uses the stream."""
    monkeypatch.setattr("conveyor_raft.transport.tcp.TcpListener.offer", lambda *_: None)
    pair = Pair(
        GrpcTransport("127.0.0.1:0"), GrpcTransport("127.0.0.1:0"), listener(1), listener(2)
    )
    await pair.start()
    await pair.arrives()
    assert pair.tcp is None
    await pair.close()


@pytest.mark.parametrize("turns", range(5))
async def test_a_connection_that_comes_while_the_listener_closes_is_ended(
    turns: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Closing the listener ends a connection at every step of being accepted."""
    monkeypatch.setattr("conveyor_raft.transport.tcp._GREETING_SECONDS", 60.0)
    listener = TcpListener()
    await listener.start("127.0.0.1", 1)
    offer = listener.offer(listener.admit(pb.Greeting(), lambda *_: None))
    assert offer is not None
    with socket.create_connection(("127.0.0.1", offer.port)) as other:
        for _ in range(turns):
            await asyncio.sleep(0)
        listener.close()
        other.setblocking(False)
        with suppress(ConnectionResetError):
            assert not await asyncio.wait_for(asyncio.get_running_loop().sock_recv(other, 1), 30)
