"""The gRPC transport on real ports: reconnects, invalid greetings, damaged streams."""

from __future__ import annotations

import asyncio
import hashlib
import io
import socket
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from typing import Any

import grpc
import pytest

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import AppendEntries, InstallSnapshot, SnapshotMeta
from conveyor_raft.core.types import ZERO_ID, EntryKind, LogIndex, Member, NodeId, Term
from conveyor_raft.storage.snapshots import OpenSnapshot
from conveyor_raft.transport.codec import encode_greeting, encode_message
from conveyor_raft.transport.grpc import GrpcTransport
from conveyor_raft.transport.rate_limiter import RateLimiter
from conveyor_raft.wire import raft_pb2 as pb
from conveyor_raft.wire import raft_pb2_grpc

pytestmark = pytest.mark.asyncio
Listener = Any


@asynccontextmanager
async def served(one: Listener) -> AsyncIterator[tuple[GrpcTransport, Any]]:
    """A node's transport, and a bare client of its port."""
    transport = GrpcTransport("127.0.0.1:0")
    one.address = await transport.start(one)
    try:
        async with grpc.aio.insecure_channel(one.address) as channel:
            yield transport, raft_pb2_grpc.RaftStub(channel)
    finally:
        await transport.close()


async def packets(*items: pb.Packet) -> AsyncIterator[pb.Packet]:
    for item in items:
        yield item


async def status_of(call: Any) -> tuple[grpc.StatusCode, str]:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        async for _ in call:
            pass
    return caught.value.code(), caught.value.details() or ""


async def test_a_peer_that_restarts_is_found_again(listener: Callable[..., Listener]) -> None:
    """The stream reconnects automatically, and both state changes are reported."""
    a, b = listener(1), listener(2)
    first, second = GrpcTransport("127.0.0.1:0"), GrpcTransport("127.0.0.1:0")
    a.address, b.address = await first.start(a), await second.start(b)
    first.connect(a.own, [a.member(), b.member()])
    await a.until(lambda: a.peers.get(2) is True)
    await second.close()
    await a.until(lambda: a.peers.get(2) is False)
    again = GrpcTransport(b.address)
    await again.start(b)
    await a.until(lambda: a.peers.get(2) is True)
    first.send(a.message(2))
    await b.until(lambda: b.messages)
    await first.close()
    await again.close()


async def test_what_was_sent_stays_counted_without_the_peer(
    listener: Callable[..., Listener],
) -> None:
    """Counters do not decrease when a peer is removed, as that would look like a restart."""
    a, b = listener(1), listener(2)
    async with served(a) as (first, _), served(b):
        first.connect(a.own, [a.member(), b.member()])
        await a.until(lambda: a.peers.get(2) is True)
        first.send(a.message(2))
        await b.until(lambda: b.messages)
        before = first.statistics()
        first.connect(a.own, [a.member()])
        assert first.statistics() == before
        assert before["messages_sent"] == 1


async def test_a_peer_that_connects_is_connected_to_at_once(
    listener: Callable[..., Listener], monkeypatch: pytest.MonkeyPatch
) -> None:
    """An incoming connection skips the backoff, so a restarted node hears its leader at once."""
    monkeypatch.setattr("conveyor_raft.transport.peer._BACK_OFF_SECONDS", 10_000)
    monkeypatch.setattr("conveyor_raft.transport.peer._BACK_OFF_SECONDS_MAX", 10_000)
    a, b = listener(1), listener(2)
    first, second = GrpcTransport("127.0.0.1:0"), GrpcTransport("127.0.0.1:0")
    a.address, b.address = await first.start(a), await second.start(b)
    await second.close()
    first.connect(a.own, [a.member(), b.member()])
    await asyncio.sleep(0.1)
    second = GrpcTransport(b.address)
    await second.start(b)
    second.connect(b.own, [a.member(), b.member()])
    await a.until(lambda: a.peers.get(2) is True)
    await first.close()
    await second.close()


async def test_a_wiped_peer_is_not_the_peer(listener: Callable[..., Listener]) -> None:
    """A node with the same ID but another incarnation gets no messages."""
    a, b = listener(1), listener(2)
    first, second = GrpcTransport("127.0.0.1:0"), GrpcTransport("127.0.0.1:0")
    a.address, b.address = await first.start(a), await second.start(b)
    known = b.member()._replace(incarnation=b"before the disk was lost")
    first.connect(a.own, [a.member(), known])
    for _ in range(20):
        first.send(a.message(2))
        await asyncio.sleep(0.01)
    assert b.messages == []
    assert not a.peers
    await first.close()
    await second.close()


@pytest.mark.parametrize(
    ("change", "counter", "match"),
    [
        ({"cluster_id": b"s" * 32}, "refused_foreign", "of cluster 636363"),
        ({"to": 9}, "refused_addressee", "this is node 2, not node 9"),
        ({"sender": 2}, "refused_sender", "both have the node ID"),
        ({"protocol": 99}, "refused_protocol", "protocol version 1, not 99"),
    ],
)
async def test_wrong_greetings_are_refused_with_the_reason(
    listener: Callable[..., Listener], change: dict[str, Any], counter: str, match: str
) -> None:
    """An invalid greeting is counted by its kind, and its messages are not delivered."""
    a, b = listener(1), listener(2)
    async with served(b) as (transport, stub):
        greeting = encode_greeting(a.own, NodeId(2))
        greeting.MergeFrom(pb.Greeting(**change))
        message = pb.Message(heartbeat=pb.Heartbeat(session=1))
        stream = packets(pb.Packet(greeting=greeting, messages=[message]))
        code, details = await status_of(stub.Exchange(stream))
        assert code is grpc.StatusCode.FAILED_PRECONDITION
        assert match in details
        assert transport.statistics()[counter] == 1
    assert b.messages == []


async def test_a_node_without_a_cluster_takes_no_messages(
    listener: Callable[..., Listener],
) -> None:
    """A node without a cluster responds only to Hello."""
    b = listener(2)
    b.own = None
    async with served(b) as (_, stub):
        reply = await stub.Hello(pb.HelloRequest(), timeout=5)
        assert reply.cluster_id == b""
        _, details = await status_of(stub.Exchange(packets(pb.Packet())))
        assert "no cluster yet" in details


async def test_garbage_ends_the_stream_and_not_the_node(listener: Callable[..., Listener]) -> None:
    """A corrupt frame ends the stream with DATA_LOSS, and the next stream works."""
    a, b = listener(1), listener(2)
    async with served(b) as (transport, stub):
        greeting = pb.Packet(greeting=encode_greeting(a.own, NodeId(2)))
        bad = pb.Message(append_entries=pb.AppendEntries(frames=b"garbage" * 20))
        stream = packets(greeting, pb.Packet(messages=[bad]))
        code, _ = await status_of(stub.Exchange(stream))
        assert code is grpc.StatusCode.DATA_LOSS
        assert transport.statistics()["refused_corrupt"] == 1
        good = pb.Message(heartbeat=pb.Heartbeat(session=1))
        async for welcome in stub.Exchange(packets(greeting, pb.Packet(messages=[good]))):
            assert welcome.node_id == 2
    assert len(b.messages) == 1


def announced(a: Listener, data: bytes, size: int | None = None) -> pb.SnapshotHeader:
    """Return the header of a snapshot for node 2."""
    meta = SnapshotMeta(LogIndex(7), Term(3), 0, Membership((a.member(),)))
    return pb.SnapshotHeader(
        greeting=encode_greeting(a.own, NodeId(2)),
        message=encode_message(a.message(2, InstallSnapshot(1, meta))),
        size=len(data) if size is None else size,
        digest=hashlib.sha256(data).digest(),
    )


async def chunks(*items: pb.SnapshotChunk) -> AsyncIterator[pb.SnapshotChunk]:
    for item in items:
        yield item


async def test_a_damaged_snapshot_is_not_handed_over(listener: Callable[..., Listener]) -> None:
    """A snapshot with a wrong size, digest or header is not delivered."""
    a, b = listener(1), listener(2)
    a.address = "a:1"
    header, huge = announced(a, b"abcd"), announced(a, b"", 2**40)
    other = pb.SnapshotHeader(greeting=header.greeting, size=4)
    async with served(b) as (_, stub):
        for head, data in (
            (header, b"abc"),
            (header, b"abcde"),
            (header, b"abcx"),
            (huge, b""),
            (other, b"abcd"),
        ):
            stream = chunks(pb.SnapshotChunk(header=head), pb.SnapshotChunk(data=data))
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await stub.SendSnapshot(stream, timeout=5)
            assert caught.value.code() in {
                grpc.StatusCode.DATA_LOSS,
                grpc.StatusCode.RESOURCE_EXHAUSTED,
            }
        with pytest.raises(grpc.aio.AioRpcError):
            await stub.AskSnapshotOffset(other, timeout=5)
    assert b.snapshots == []


async def test_a_broken_snapshot_goes_on_where_it_broke(listener: Callable[..., Listener]) -> None:
    """An interrupted snapshot resumes at its offset, and a piece after a gap is rejected."""
    a, b = listener(1), listener(2)
    a.address = "a:1"
    header = announced(a, b"abcdefgh")
    async with served(b) as (transport, stub):
        assert (await stub.AskSnapshotOffset(header, timeout=5)).offset == 0
        broken = chunks(pb.SnapshotChunk(header=header), pb.SnapshotChunk(data=b"abc"))
        with pytest.raises(grpc.aio.AioRpcError):
            await stub.SendSnapshot(broken, timeout=5)
        assert (await stub.AskSnapshotOffset(header, timeout=5)).offset == 3
        for offset, data in ((5, b"fgh"), (3, b"defgh")):
            header.offset = offset
            rest = chunks(pb.SnapshotChunk(header=header), pb.SnapshotChunk(data=data))
            try:
                await stub.SendSnapshot(rest, timeout=5)
            except grpc.aio.AioRpcError as error:
                assert offset == 5, error
        assert transport.statistics()["snapshots_resumed"] == 1
    ((message, data),) = b.snapshots
    assert data == b"abcdefgh"
    assert isinstance(message.body, InstallSnapshot)


async def test_a_silent_stream_does_not_hold_the_door(
    listener: Callable[..., Listener], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A silent stream times out, and another stream resumes its snapshot."""
    monkeypatch.setattr("conveyor_raft.transport.service._SILENCE_SECONDS", 0.05)
    a, b = listener(1), listener(2)
    header = announced(a, b"abcdefgh")

    async def stuck(*first: Any) -> AsyncIterator[Any]:
        for item in first:
            yield item
        await asyncio.Event().wait()

    async with served(b) as (transport, stub):
        begun = stuck(pb.SnapshotChunk(header=header), pb.SnapshotChunk(data=b"abc"))
        for call in (stub.SendSnapshot(begun), stub.Exchange(stuck()).read()):
            with pytest.raises(grpc.aio.AioRpcError, match="no data received for") as caught:
                await call
            assert caught.value.code() is grpc.StatusCode.DEADLINE_EXCEEDED
        header.offset = (await stub.AskSnapshotOffset(header, timeout=5)).offset
        assert header.offset == 3
        rest = chunks(pb.SnapshotChunk(header=header), pb.SnapshotChunk(data=b"defgh"))
        await stub.SendSnapshot(rest, timeout=5)
        assert transport.statistics()["streams_silent"] == 2
    assert [data for _, data in b.snapshots] == [b"abcdefgh"]


async def test_a_peer_that_breaks_inside_is_reported(listener: Callable[..., Listener]) -> None:
    """An exception in a peer's sending task is reported to the node."""
    a, b = listener(1), listener(2)
    first, second = GrpcTransport("127.0.0.1:0"), GrpcTransport("127.0.0.1:0")
    a.address, b.address = await first.start(a), await second.start(b)
    first.connect(a.own, [a.member(), b.member()])
    await a.until(lambda: a.peers.get(2) is True)
    first.send(a.message(2)._replace(term="no number"))
    await a.until(lambda: a.failures)
    await first.close()
    await second.close()


@pytest.fixture
def unreachable() -> Iterator[str]:
    """A loopback address whose backlog is full, so that a connection attempt gets no response."""
    with (
        socket.create_server(("127.0.0.1", 0), backlog=0) as full,
        socket.create_connection(full.getsockname()),
    ):
        yield f"127.0.0.1:{full.getsockname()[1]}"


async def test_one_dead_peer_delays_nobody(
    listener: Callable[..., Listener], unreachable: str
) -> None:
    """Unresponsive and unreachable peers do not delay messages to a healthy one."""
    silent = socket.create_server(("127.0.0.1", 0))
    port = silent.getsockname()[1]
    a, b = listener(1), listener(2)
    first, second = GrpcTransport("127.0.0.1:0"), GrpcTransport("127.0.0.1:0")
    a.address, b.address = await first.start(a), await second.start(b)
    dead = Member(NodeId(3), f"127.0.0.1:{port}")
    gone = Member(NodeId(4), unreachable)
    first.connect(a.own, [dead, gone, a.member(), b.member()])
    await a.until(lambda: a.peers.get(2) is True)
    for term in range(1, 1_001):
        for to in (3, 4, 2):
            first.send(a.message(to, term=term))
    await b.until(lambda: len(b.messages) == 1_000)
    assert a.peers == {2: True}
    assert first.statistics()["messages_dropped"] == 2_000
    await first.close()
    await second.close()
    silent.close()


class Stuck(raft_pb2_grpc.RaftServicer):
    """A node that sends its welcome and then stops reading."""

    def __init__(self, one: Listener) -> None:
        self._one = one

    async def Exchange(self, request_iterator: Any, context: Any) -> AsyncIterator[pb.Welcome]:
        await anext(aiter(request_iterator))
        yield pb.Welcome(node_id=self._one.node_id, incarnation=self._one.incarnation)
        await asyncio.Event().wait()


async def test_a_peer_that_reads_nothing_costs_a_bounded_amount(
    listener: Callable[..., Listener],
) -> None:
    """A stuck peer's outbox drops its oldest messages, and other peers lose none."""
    a, b, stuck = listener(1), listener(2), listener(3)
    server = grpc.aio.server()
    raft_pb2_grpc.add_RaftServicer_to_server(Stuck(stuck), server)
    stuck.address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    await server.start()
    first = GrpcTransport("127.0.0.1:0", outbox_bytes_max=1_000_000)
    second = GrpcTransport("127.0.0.1:0")
    a.address, b.address = await first.start(a), await second.start(b)
    first.connect(a.own, [one.member() for one in (a, b, stuck)])
    await a.until(lambda: a.peers == {2: True, 3: True})
    frame = Frame.build(LogIndex(1), Term(1), 0, EntryKind.COMMAND, [b"x" * 100_000])
    entries = AppendEntries(1, ZERO_ID, LogIndex(0), (frame,))
    for number in range(1, 301):
        first.send(a.message(3, entries))
        first.send(a.message(2, entries))
        await b.until(lambda number=number: len(b.messages) == number)
    peer = first._peers[NodeId(3)]
    assert peer.outbox._bytes <= 1_000_000
    assert peer.outbox.dropped > 200
    assert first._peers[NodeId(2)].outbox.dropped == 0
    await first.close()
    await second.close()
    await server.stop(None)


async def test_an_oversized_message_breaks_its_stream_and_nothing_else(
    listener: Callable[..., Listener],
) -> None:
    """An oversized message is rejected and counted, and the next stream is accepted.

    The test repeats because, under load, gRPC may report a broken stream as a normal end.
    """
    a, b = listener(1), listener(2)
    async with served(b) as (transport, _):
        unbounded = [("grpc.max_send_message_length", -1)]
        async with grpc.aio.insecure_channel(b.address, options=unbounded) as channel:
            stub = raft_pb2_grpc.RaftStub(channel)
            huge = pb.Message(append_entries=pb.AppendEntries(frames=bytes(17 * 1024 * 1024)))
            broken = transport.statistics
            while broken().get("streams_broken", 0) < 2:
                stream = stub.Exchange()
                await stream.write(pb.Packet(greeting=encode_greeting(a.own, NodeId(2))))
                assert isinstance(await stream.read(), pb.Welcome)
                with pytest.raises(grpc.aio.AioRpcError) as caught:
                    await stream.write(pb.Packet(messages=[huge]))
                    await stream.read()
                assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
                await asyncio.sleep(0.01)
    assert b.messages == []


async def test_snapshots_leave_at_the_pace_that_was_said(
    listener: Callable[..., Listener], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Every snapshot chunk passes through the rate limiter."""
    asked: list[int] = []
    monkeypatch.setattr(RateLimiter, "delay", lambda self, size, now: asked.append(size) or 0.0)
    a, b = listener(1), listener(2)
    first, second = GrpcTransport("127.0.0.1:0", chunk_bytes=1_000), GrpcTransport("127.0.0.1:0")
    a.address, b.address = await first.start(a), await second.start(b)
    first.connect(a.own, [a.member(), b.member()])
    meta = SnapshotMeta(LogIndex(9), Term(2), 5, Membership((a.member(), b.member())))
    data = bytes(2_500)
    snapshot = OpenSnapshot(io.BytesIO(data), len(data), hashlib.sha256(data).digest())
    await first.send_snapshot(a.message(2, InstallSnapshot(3, meta)), snapshot)
    assert asked == [1_000, 1_000, 500]
    await first.close()
    await second.close()
