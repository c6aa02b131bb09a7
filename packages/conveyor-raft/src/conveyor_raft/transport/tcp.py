"""A plain TCP connection for the messages of one gRPC stream, where there is a way for it.

What for: gRPC costs more for a message than consensus does. So the node that takes a stream offers
a port and a key in its welcome; the one that has begun the stream connects there, shows the key,
and says everything further on that connection. The stream stays open: it is what proves who is
there, and what notices that the other end is gone.

Rules kept:

* Only who was let in by gRPC has a key; it is good for one stream, and ends with it. Where nodes
  have certificates, both ends prove theirs here, too, and everything is encrypted.
* Nothing depends on this connection. Where an older release offers or takes none, or a firewall, a
  proxy or a forwarded port is in the way, messages travel in the stream.
* Nobody writes without end to somebody who does not read: what finds no room waits in the `Outbox`.
* A connection on which bytes stay unacknowledged is given up after a few seconds.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import socket
import ssl
from collections.abc import Callable, Sequence

from conveyor_raft.core.messages import Message
from conveyor_raft.errors import Corrupt
from conveyor_raft.support.forks import disown_descriptor, disown_port, own_descriptor, own_port
from conveyor_raft.transport.base import EntryTrace
from conveyor_raft.transport.packing import END, Unpacker, pack
from conveyor_raft.wire import raft_pb2 as pb

_logger = logging.getLogger(__name__)

_MAGIC = b"raftTCP1"
_KEY_BYTES = 16
_GREETING_SECONDS = 1.0
_SILENCE_MS = 3_000
_BUFFERED_BYTES_MAX = 1024 * 1024

Secured = tuple[ssl.SSLContext, str]
"""How to speak with one node, and the name that it must prove."""
Take = Callable[[Sequence[Message], Sequence[EntryTrace]], None]


class SendingConnection(asyncio.Protocol):
    """The end that says something; make one with `connect`."""

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._transport: asyncio.Transport | None = None
        self._descriptor = -1
        self._room = asyncio.Event()
        self.taken: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Done when the other end knows the key."""
        self.ended = asyncio.Event()
        self.is_free = False
        """Whether what is sent leaves at once."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Show the key."""
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        self._descriptor = _prepare(transport)
        transport.set_write_buffer_limits(high=_BUFFERED_BYTES_MAX)
        transport.write(_MAGIC + self._key)

    def data_received(self, data: bytes) -> None:
        """The other end says one thing: that it knows the key."""
        if not self.taken.done() and data == _MAGIC:
            self.is_free = True
            self._room.set()
            self.taken.set_result(None)
        else:
            self.close()

    def pause_writing(self) -> None:
        """The other end does not read."""
        self.is_free = False
        self._room.clear()

    def resume_writing(self) -> None:
        """It reads again, or has read everything."""
        self.is_free = True
        self._room.set()

    def connection_lost(self, exc: Exception | None) -> None:
        """Let go of everybody who waits."""
        disown_descriptor(self._descriptor)
        self.is_free = False
        self.ended.set()
        self._room.set()
        if not self.taken.done():
            self.taken.set_exception(exc or ConnectionError("nobody there knows the key"))
            self.taken.exception()  # Whoever gave up the attempt does not look at it.

    async def drained(self) -> bool:
        """Wait until there is room; return whether the connection still stands."""
        await self._room.wait()
        return self.is_free

    def send(self, message: Message, traces: Sequence[EntryTrace] = ()) -> None:
        """Send a message; the connection must be free."""
        assert self._transport is not None
        self._transport.write(pack(message, traces))

    async def finish(self) -> None:
        """Send nothing more; return when the other end has taken everything."""
        self.is_free = False
        if self._transport is not None and not self.ended.is_set():
            self._transport.write(END)
            await self.ended.wait()

    def close(self) -> None:
        """End the connection at once."""
        self.is_free = False
        if self._transport is not None:
            self._transport.abort()


async def connect(
    address: str, offer: pb.TcpOffer, secure: Callable[[], Secured | None] = lambda: None
) -> SendingConnection | None:
    """Take up an offer of the node at the address; None: there is no way.

    `secure` says how to prove who is at either end, if that is needed.
    """
    host, _, port = address.rpartition(":")
    if not offer.port or port != str(offer.beside_port):
        return None  # None was made, or what is at the address forwards one port only.
    connection = SendingConnection(offer.key)
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(_GREETING_SECONDS):
            context, name = secure() or (None, None)
            await loop.create_connection(
                lambda: connection,
                host.strip("[]"),
                offer.port,
                ssl=context,
                server_hostname=name,
            )
            await connection.taken
    except (OSError, TimeoutError):
        connection.close()
        return None
    except BaseException:
        connection.close()
        raise
    return connection


class Admission:
    """The right to one connection beside a stream. `corrupt`: done, with why, if bytes are."""

    def __init__(self, greeting: pb.Greeting, take: Take) -> None:
        self.key = secrets.token_bytes(_KEY_BYTES)
        self.corrupt: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._greeting = greeting
        self._take = take
        self._unpacker = Unpacker(greeting)
        self._transport: asyncio.Transport | None = None

    def admit(self, transport: asyncio.Transport) -> None:
        """Take from this connection, and no longer from an earlier one."""
        self.close()
        self._transport, self._unpacker = transport, Unpacker(self._greeting)

    def receive(self, transport: asyncio.Transport, data: bytes) -> None:
        """Hand over the messages that are whole."""
        if transport is not self._transport:
            return
        try:
            messages, traces = self._unpacker.feed(data)
        except Corrupt as error:
            self.close()
            if not self.corrupt.done():
                self.corrupt.set_result(str(error))
            return
        if messages:
            self._take(messages, traces)
        if self._unpacker.ended:
            self.close()

    def close(self) -> None:
        """End the connection, if there is one."""
        if self._transport is not None:
            self._transport.abort()
            self._transport = None


class ReceivingConnection(asyncio.Protocol):
    """The end that listens: at first to a key, then to messages.

    `connected` holds its transport for as long as there is a connection.
    """

    def __init__(
        self, admissions: dict[bytes, Admission], connected: set[asyncio.Transport]
    ) -> None:
        self._admissions = admissions
        self._connected = connected
        self._admission: Admission | None = None
        self._transport: asyncio.Transport | None = None
        self._head = b""
        self._greeting_timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Wait for the key, but not for ever; where none is out, not at all."""
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        self._connected.add(transport)
        if not self._admissions:
            transport.abort()
            return
        loop = asyncio.get_running_loop()
        self._greeting_timer = loop.call_later(_GREETING_SECONDS, transport.abort)

    def data_received(self, data: bytes) -> None:
        """Take what has come."""
        assert self._transport is not None
        if self._admission is not None:
            self._admission.receive(self._transport, data)
            return
        self._head += data
        size = len(_MAGIC) + _KEY_BYTES
        if len(self._head) < size:
            return
        head, rest = self._head[:size], self._head[size:]
        admission = self._admissions.get(head[len(_MAGIC) :])
        if admission is None or not head.startswith(_MAGIC):
            self._transport.abort()
            return
        self._stop_waiting()
        self._admission, self._head = admission, b""
        admission.admit(self._transport)
        self._transport.write(_MAGIC)
        if rest:
            admission.receive(self._transport, rest)

    def connection_lost(self, exc: Exception | None) -> None:
        """The sender goes on in its stream."""
        self._stop_waiting()
        if self._transport is not None:
            self._connected.discard(self._transport)

    def _stop_waiting(self) -> None:
        if self._greeting_timer is not None:
            self._greeting_timer.cancel()
            self._greeting_timer = None


class TcpListener:
    """Takes connections beside the gRPC port of one node."""

    def __init__(self) -> None:
        self._admissions: dict[bytes, Admission] = {}
        self._connected: set[asyncio.Transport] = set()
        self._server: asyncio.Server | None = None
        self._port = self._beside_port = 0

    async def start(
        self,
        host: str,
        beside_port: int,
        secure: Callable[[], ssl.SSLContext | None] = lambda: None,
    ) -> None:
        """Listen at a free port of the host; without one, nothing is offered.

        Called again, it listens at another one, and what is connected stays so.
        """
        self._stop_listening()
        loop = asyncio.get_running_loop()
        try:
            self._server = await loop.create_server(
                lambda: ReceivingConnection(self._admissions, self._connected),
                host.strip("[]"),
                0,
                ssl=secure(),
            )
        except OSError as error:
            _logger.info("no TCP connections are offered beside gRPC: %s", error)
            return
        self._port = self._server.sockets[0].getsockname()[1]
        self._beside_port = beside_port
        own_port(self._port)

    def admit(self, greeting: pb.Greeting, take: Take) -> Admission:
        """Let the sender of a greeting have one connection, until it is dismissed."""
        admission = Admission(greeting, take)
        self._admissions[admission.key] = admission
        return admission

    def offer(self, admission: Admission) -> pb.TcpOffer | None:
        """Return what to say of it in the welcome."""
        if self._server is None:
            return None
        return pb.TcpOffer(port=self._port, key=admission.key, beside_port=self._beside_port)

    def dismiss(self, admission: Admission) -> None:
        """End a connection, and the right to it."""
        self._admissions.pop(admission.key, None)
        admission.close()

    def close(self) -> None:
        """Listen no more, and end every connection, also one that has shown no key yet."""
        self._stop_listening()
        for admission in list(self._admissions.values()):
            self.dismiss(admission)
        for transport in self._connected:
            transport.abort()

    def _stop_listening(self) -> None:
        server, self._server = self._server, None
        if server is not None:
            # asyncio takes a turn to make a transport for what it has accepted, and leaves the
            # connection open for ever if the server is closed meanwhile.
            loop = server.get_loop()
            for listening in server.sockets:
                loop.remove_reader(listening.fileno())
            loop.call_soon(server.close)
            loop.call_soon(disown_port, self._port)


def _prepare(transport: asyncio.Transport) -> int:
    """Have the system notice a dead line; return the descriptor, which no forked child keeps."""
    found: socket.socket = transport.get_extra_info("socket")
    if hasattr(socket, "TCP_USER_TIMEOUT"):
        found.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _SILENCE_MS)
    own_descriptor(found.fileno())
    return found.fileno()
