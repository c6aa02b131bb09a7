"""Real connections between two ends in this process: TCP, TCP with TLS, unix sockets."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
import tempfile
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from conveyor_raft.testing.certificates import Authority, write
from conveyor_sdk.carrier import handshake
from conveyor_sdk.carrier.errors import MalformedStream, StreamRefused
from conveyor_sdk.carrier.framing import message_head
from conveyor_sdk.carrier.handshake import Offer, StreamListener, connect, new_ticket
from conveyor_sdk.carrier.stream import MAGIC, MessageStream, StreamLimits

QUICK = StreamLimits(message_bytes_max=300_000, unsent_bytes_max=1_000_000, patience_s=2.0)


@dataclass
class End:
    """The messages and streams that one endpoint has received."""

    heard: asyncio.Queue[bytes] = field(default_factory=lambda: asyncio.Queue(1_000))
    streams: list[MessageStream] = field(default_factory=list)

    def receive(self, message: bytes) -> None:
        if message == b"nonsense":
            raise MalformedStream("this makes no sense")
        self.heard.put_nowait(message)

    def meet(self, introduction, stream: MessageStream):
        if introduction.ticket != "ticket":
            raise StreamRefused("the ticket is not from here")
        self.streams.append(stream)
        return self.receive


def contexts(folder: Path) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return the server's and the client's contexts for mutual TLS 1.3."""
    authority = Authority()
    found = []
    for purpose in (ssl.Purpose.CLIENT_AUTH, ssl.Purpose.SERVER_AUTH):
        issued = authority.issue(dns_names=["localhost"])
        files = write(folder / purpose.name, issued, authority.pem)
        context = ssl.create_default_context(purpose, cafile=str(files.ca))
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_cert_chain(files.certificate, files.key)
        found.append(context)
    return found[0], found[1]


@contextlib.asynccontextmanager
async def listening(
    kind: str, folder: Path, there: End, **more: object
) -> AsyncIterator[tuple[Offer, dict[str, object]]]:
    """Listen, and yield the offer and the additional arguments for `connect`."""
    server_tls, client_tls = contexts(folder) if kind == "tls" else (None, None)
    listener = StreamListener("test/1", there.meet, tls=server_tls, **{"limits": QUICK, **more})
    with tempfile.TemporaryDirectory(dir="/tmp") as short:  # Socket paths are limited to 107 bytes.
        if kind == "unix":
            place = await listener.listen_unix(f"{short}/socket")
        elif kind == "abstract":
            place = await listener.listen_unix()
        else:
            place = await listener.listen_tcp("127.0.0.1")
        named = {"tls": client_tls, "server_name": "localhost"} if client_tls else {}
        try:
            yield Offer(place, "ticket"), named
        finally:
            await listener.close()
            assert not listener.connections


@pytest.mark.asyncio
@pytest.mark.parametrize("kind", ["tcp", "tls", "unix", "abstract"])
async def test_messages_of_all_sizes_go_both_ways_and_the_end_has_a_reason(kind, tmp_path) -> None:
    """A message sent just before `finish` arrives, followed by the closing reason."""
    here, there = End(), End()
    async with listening(kind, tmp_path, there) as (offer, named):
        stream = await connect(offer, "127.0.0.1", "test/1", here.receive, limits=QUICK, **named)
        sent = [bytes([size % 251]) * size for size in (1, 100, 70_000, 300_000)]
        for message in sent:
            assert stream.send(message[:10], message[10:])
            assert there.streams[0].send(message)
        assert [await there.heard.get() for _ in sent] == sent
        assert [await here.heard.get() for _ in sent] == sent
        stream.send(b"one more")
        stream.finish("that was all")
        assert not stream.send(b"too late")
        assert await there.heard.get() == b"one more"
        assert await there.streams[0].closed() == "that was all"
        assert await stream.closed() == "closed by this side"


@pytest.mark.asyncio
@pytest.mark.parametrize("kind", ["tcp", "tls"])
async def test_no_message_waits_for_the_one_before_it(kind, tmp_path, monkeypatch) -> None:
    """Both ends disable Nagle's algorithm, which asyncio leaves on for wildcard sockets."""
    monkeypatch.setattr(handshake, "wildcard_socket", lambda *place: socket.create_server(place))
    there = End()
    async with listening(kind, tmp_path, there) as (offer, named):
        stream = await connect(offer, "127.0.0.1", "test/1", End().receive, limits=QUICK, **named)
        for end in (stream, *there.streams):
            connected = end._transport.get_extra_info("socket")
            assert connected.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


@pytest.mark.asyncio
async def test_a_stranger_to_the_authority_is_not_trusted(tmp_path) -> None:
    """A certificate from another certificate authority fails the handshake."""
    there = End()
    _, stranger = contexts(tmp_path / "other")
    async with listening("tls", tmp_path, there) as (offer, named):
        with pytest.raises(ssl.SSLError):
            await connect(offer, "127.0.0.1", "test/1", End().receive, **{**named, "tls": stranger})
    assert not there.streams


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"purpose": "other/1"}, "is for 'other/1', not for 'test/1'"),
        ({"cluster": "abc"}, "belongs to cluster 'abc'"),
        ({"offer": "stale"}, "the ticket is not from here"),
    ],
)
async def test_who_does_not_belong_is_refused_with_the_reason(change, reason, tmp_path) -> None:
    """A wrong purpose, cluster or ticket is rejected with the reason."""
    there = End()
    async with listening("tcp", tmp_path, there) as (offer, _):
        if "offer" in change:
            change, offer = {}, Offer(offer.place, new_ticket())
        asked = {"host": "127.0.0.1", "purpose": "test/1", "receive": End().receive, **change}
        with pytest.raises(StreamRefused, match=reason):
            await connect(offer, **asked)


@pytest.mark.asyncio
async def test_connections_above_the_limit_are_refused_and_the_others_go_on(tmp_path) -> None:
    """A rejection does not affect the open connection, and closing that frees its slot."""
    there = End()
    async with listening("tcp", tmp_path, there, connections_max=1) as (offer, _):
        first = await connect(offer, "127.0.0.1", "test/1", End().receive)
        with pytest.raises(StreamRefused, match="has 1 connections, which is its limit"):
            await connect(offer, "127.0.0.1", "test/1", End().receive)
        first.send(b"still here")
        assert await there.heard.get() == b"still here"
        first.finish()
        await first.closed()
        await connect(offer, "127.0.0.1", "test/1", End().receive)


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("sent", "reason"),
    [
        (b"GET / HTTP/1.1\r\n\r\n", "is announced; the maximum is 4096"),
        (message_head(5) + b"hello", "does not support the stream transport"),
        (message_head(9) + MAGIC + b"\x07", "uses version 7"),
        (message_head(12) + MAGIC + b"\x01\xff\xff\xff", "introduction cannot be parsed"),
        (b"", "did not introduce itself"),
    ],
)
async def test_a_stranger_is_told_what_is_wrong(sent, reason, tmp_path) -> None:
    """Clients that use another protocol or version, or stay silent, get no stream."""
    there = End()
    async with listening(
        "tcp", tmp_path, there, limits=StreamLimits(patience_s=2.0 if sent else 0.05)
    ) as (offer, _):
        reader, writer = await asyncio.open_connection("127.0.0.1", int(offer.place[4:]))
        writer.write(sent)
        answer = b""
        with contextlib.suppress(ConnectionError):
            answer = await reader.readuntil(reason.encode()) if sent else await reader.read()
        assert sent == b"" or reason.encode() in answer
        writer.close()
    assert not there.streams


@pytest.mark.asyncio
async def test_corrupt_and_truncated_input_ends_the_connection(tmp_path) -> None:
    """An oversized, truncated or invalid message closes the connection with its reason."""
    there = End()
    async with listening("tcp", tmp_path, there) as (offer, _):
        for data, reason in (
            (b"\x7f\xff\xff\xff", "2147483647 bytes is announced; the maximum is 300000"),
            (message_head(100) + b"half", "ended in the middle of a message"),
            (message_head(8) + b"nonsense", "this makes no sense"),
        ):
            stream = await connect(offer, "127.0.0.1", "test/1", End().receive)
            stream._transport.write(data)
            if "middle" in reason:
                stream._transport.close()
            assert reason in await there.streams[-1].closed()
            if "middle" not in reason:
                assert reason in await stream.closed()


@pytest.mark.asyncio
async def test_a_peer_that_no_longer_reads_is_given_up(tmp_path) -> None:
    """The send buffer is bounded, and `writable` applies backpressure before the limit."""
    there = End()
    async with listening("tcp", tmp_path, there) as (offer, _):
        stream = await connect(offer, "127.0.0.1", "test/1", End().receive, limits=QUICK)
        there.streams[0]._transport.pause_reading()
        held_back = False
        while stream.send(bytes(200_000)):
            waiting = asyncio.ensure_future(stream.writable())
            await asyncio.sleep(0)
            held_back = held_back or not waiting.done()
            waiting.cancel()
            assert stream._transport.get_write_buffer_size() < 1_300_000
        assert held_back
        assert await stream.closed() == "the peer has stopped reading"
        there.streams[0]._transport.resume_reading()


@pytest.mark.asyncio
async def test_silence_is_told_from_a_dead_peer(tmp_path) -> None:
    """An idle connection stays open, but one whose peer stops sending keepalives closes."""
    there = End()
    brief = StreamLimits(alive_s=0.02, silence_s=0.06)
    async with listening("tcp", tmp_path, there, limits=brief) as (offer, _):
        stream = await connect(offer, "127.0.0.1", "test/1", End().receive, limits=brief)
        checks = 0
        check = stream._check

        def counted() -> None:
            nonlocal checks
            checks += 1
            check()

        stream._check = counted
        async with asyncio.timeout(10):
            while checks < 8:
                await asyncio.sleep(0.01)
        assert stream.send(b"hello")
        assert await there.heard.get() == b"hello"
        there.streams[0]._timer.cancel()  # Simulate a stopped process.
        assert "nothing was received from the peer" in await stream.closed()


@pytest.mark.asyncio
async def test_an_offer_is_text_and_others_are_ignored() -> None:
    """An unknown offer parses as None, because a newer process may offer new transports."""
    offer = Offer("tcp:123", new_ticket())
    assert Offer.parse(str(offer)) == offer
    assert Offer.parse("quic udp:1 abc") is None
    assert Offer.parse("stream") is None


@pytest.mark.asyncio
async def test_nobody_there_is_an_os_error() -> None:
    """The caller can distinguish an absent listener from one that rejects the stream."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        offer = Offer(f"tcp:{probe.getsockname()[1]}", "ticket")
        with pytest.raises(ConnectionRefusedError):
            await connect(offer, "127.0.0.1", "test/1", End().receive)


@pytest.mark.asyncio
@pytest.mark.parametrize("turns", range(5))
async def test_a_connection_that_comes_while_the_listener_closes_is_ended(turns: int) -> None:
    """Closing the listener ends a connection at every step of being accepted."""
    listener = StreamListener("test/1", End().meet)
    port = int((await listener.listen_tcp("127.0.0.1")).removeprefix("tcp:"))
    with socket.create_connection(("127.0.0.1", port)) as other:
        for _ in range(turns):
            await asyncio.sleep(0)
        await listener.close(within_s=0.01)
        other.setblocking(False)
        with contextlib.suppress(ConnectionResetError):
            async with asyncio.timeout(30):
                while await asyncio.get_running_loop().sock_recv(other, 100):
                    pass
    assert not listener.connections
