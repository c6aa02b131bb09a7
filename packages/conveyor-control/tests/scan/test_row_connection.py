"""Row connections with well-behaved, silent, misbehaving and dead peers."""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from hashlib import sha256

import pyarrow as pa
import pytest
import pytest_asyncio

from conveyor_control.members import NodeId
from conveyor_control.scan.row_connection import MESSAGE_BYTES_MAX, RowConnection
from conveyor_control.scan.row_offer import Meeting, offer_rows, take_offer
from conveyor_control.tls import ClusterTls
from conveyor_control.wire import scan_pb2 as wire
from conveyor_raft.testing.certificates import Authority

NoThreadsLeft = Callable[[], Awaitable[None]]

pytestmark = pytest.mark.asyncio

READER, NODE = NodeId(1), NodeId(7)
HERE = "ipv4:127.0.0.1:1"
AUTHORITY = Authority()

Pair = tuple[RowConnection, socket.socket]


def identity(node: int, authority: Authority = AUTHORITY) -> ClusterTls:
    issued = authority.issue_node(node)
    return ClusterTls.from_pem(issued.certificate, issued.key, authority.pem, "conveyor")


def digest(message: bytes | memoryview) -> str:
    """Return a hash of a message, to keep failed assertions short."""
    return sha256(message).hexdigest()


@pytest_asyncio.fixture
async def pair() -> AsyncIterator[Pair]:
    """Yield one end of a row connection, and the raw socket at the other end."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        connected = socket.create_connection(listener.getsockname())
        peer, _ = listener.accept()
    connection = RowConnection(connected, 10)
    yield connection, peer
    connection.close()
    peer.close()


@pytest.mark.long
async def test_messages_arrive_whole_however_their_parts_are(pair: Pair) -> None:
    sender, peer = pair
    receiver = RowConnection(peer, 5)
    long = pa.py_buffer(bytes(range(256)) * 80_000)
    for parts in ([b"a", long, b"b", memoryview(b"c")], [b""], [long] * 3, [b"end"]):
        sending = asyncio.create_task(sender.send(parts))
        message = await receiver.receive()
        assert message is not None
        assert digest(message) == digest(b"".join(parts))
        await sending
    sender.close()
    assert await receiver.receive() is None
    receiver.close()


async def test_memory_is_taken_for_what_comes_and_not_for_what_is_announced(pair: Pair) -> None:
    connection, peer = pair
    before = pa.total_allocated_bytes()
    receiving = asyncio.create_task(connection.receive())
    peer.sendall(struct.pack(">Q", MESSAGE_BYTES_MAX) + b"x")
    await asyncio.sleep(0.1)
    assert 0 < pa.total_allocated_bytes() - before < 2**25
    peer.close()
    assert await receiving is None
    assert pa.total_allocated_bytes() == before


async def test_a_message_above_the_bound_is_not_begun(pair: Pair) -> None:
    connection, peer = pair
    peer.sendall(b"GET / HTTP/1.1\r\n\r\n")
    with pytest.raises(ValueError, match="bytes exceeds the limit of 1073741824"):
        await connection.receive()


async def test_a_peer_that_does_nothing_is_not_waited_for(pair: Pair) -> None:
    connection, _ = pair
    connection.set_idle_seconds(0.2)
    with pytest.raises(TimeoutError):
        await connection.receive()
    with pytest.raises(TimeoutError):
        await connection.send([bytes(2**26)])


@pytest.mark.parametrize("way", ["receive", "send"])
async def test_who_is_cancelled_ends_the_connection_and_its_thread(
    pair: Pair, way: str, no_threads_left: NoThreadsLeft
) -> None:
    connection, peer = pair
    connection.set_idle_seconds(60)
    waiting = connection.receive() if way == "receive" else connection.send([bytes(2**26)])
    task = asyncio.create_task(waiting)
    await asyncio.sleep(0.05)
    task.cancel()
    async with asyncio.timeout(5):
        with pytest.raises(asyncio.CancelledError):
            await task
    peer.settimeout(5)
    while peer.recv(2**20):
        pass
    connection.close()
    await no_threads_left()


# accepting connections


async def came(meeting: Meeting, within: float = 5.0) -> bool:
    try:
        async with asyncio.timeout(within):
            await meeting.connection()
    except (OSError, TimeoutError):
        return False
    return True


async def bare(offer: wire.RowsOffer, said: bytes) -> bytes:
    """Send bytes to an offered port, and return everything received until it closes."""
    reader, writer = await asyncio.open_connection("127.0.0.1", offer.port)
    writer.write(said)
    try:
        return await reader.read()
    except ConnectionResetError:
        return b""
    finally:
        writer.close()


async def test_only_the_ticket_is_let_in_and_strangers_hinder_nobody(
    no_threads_left: NoThreadsLeft, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("conveyor_control.scan.row_offer._HANDSHAKE_TIMEOUT_SECONDS", 60.0)
    offer, meeting = offer_rows(HERE, READER, None)
    async with asyncio.timeout(30):
        assert await bare(offer, b"\0" * 16) == b""
        assert await bare(offer, b"GET / HTTP/1.1\r\n\r\n") == b""
    assert not meeting.done
    there = take_offer(offer, f"127.0.0.1:{offer.port}", NODE, None, 5)
    assert await came(there)
    assert await came(meeting)
    # An offer admits only one connection.
    with pytest.raises((ConnectionRefusedError, ConnectionResetError)):
        await bare(offer, offer.ticket)
    await there.aclose()
    await meeting.aclose()
    await no_threads_left()


async def test_an_offer_that_nobody_takes_leaves_no_port() -> None:
    for wait in (0, 0.05):
        offer, meeting = offer_rows(HERE, READER, None)
        await asyncio.sleep(wait)
        await meeting.aclose()
        with pytest.raises(ConnectionRefusedError):
            await bare(offer, b"")


@pytest.mark.long
@pytest.mark.parametrize(
    ("reader", "node"),
    [
        (lambda: identity(READER, Authority("foreign")), lambda: identity(NODE)),
        (lambda: identity(2), lambda: identity(NODE)),
        (lambda: None, lambda: identity(NODE)),
        (lambda: identity(READER), lambda: identity(8)),
        (lambda: identity(READER), lambda: None),
    ],
    ids=["foreign reader", "another reader", "plaintext reader", "another node", "clear node"],
)
async def test_with_tls_both_must_be_who_they_are_on_the_call(
    reader: Callable[[], ClusterTls | None], node: Callable[[], ClusterTls | None]
) -> None:
    offer, meeting = offer_rows(HERE, READER, node())
    there = take_offer(offer, f"127.0.0.1:{offer.port}", NODE, reader(), 5)
    met = await came(there, 1), await came(meeting, 0.2)
    assert not all(met)
    await there.aclose()
    await meeting.aclose()


async def test_with_tls_rows_arrive_and_certificates_may_be_renewed() -> None:
    reader, node = identity(READER), identity(NODE)
    for _ in range(2):
        offer, meeting = offer_rows(HERE, READER, node)
        there = take_offer(offer, f"127.0.0.1:{offer.port}", NODE, reader, 5)
        sender, receiver = await meeting.connection(), await there.connection()
        rows = bytes(range(256)) * 40_000
        sending = asyncio.create_task(sender.send([b"head", rows]))
        message = await receiver.receive()
        assert message is not None
        assert digest(message) == digest(b"head" + rows)
        await sending
        await meeting.aclose()
        assert await receiver.receive() is None
        await there.aclose()
        renewed = Authority("renewed")
        for tls in (reader, node):
            issued = renewed.issue_node(tls.node_id)
            tls.renew(issued.certificate, issued.key, renewed.pem)
