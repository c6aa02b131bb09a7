"""An optional direct TCP connection that carries the messages of one gRPC stream.

gRPC costs more CPU per message than consensus does. The node that accepts a stream therefore offers
a port and a key in its welcome. The sender connects to that port, presents the key, and sends all
further messages there. The stream stays open, because it authenticates the peer and detects its
failure.

Invariants:

* Only a peer that gRPC has admitted gets a key, which is valid only for the life of its stream.
  With certificates, this connection uses mutual TLS too.
* Nothing depends on the connection. With an older release, a firewall, a proxy or a forwarded port,
  messages stay on the stream.
* Writes are subject to backpressure: messages that do not fit wait in the `Outbox`.
* A connection whose data stays unacknowledged is closed after a few seconds.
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
"""The TLS context for one node, and the server name to verify."""
Take = Callable[[Sequence[Message], Sequence[EntryTrace]], None]


class SendingConnection(asyncio.Protocol):
    """The sending end of a direct connection, created by `connect`."""

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._transport: asyncio.Transport | None = None
        self._descriptor = -1
        self._room = asyncio.Event()
        self.taken: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Completes when the receiver has accepted the key."""
        self.ended = asyncio.Event()
        self.is_free = False
        """Whether a message can be written without waiting."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the key."""
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        self._descriptor = _prepare(transport)
        transport.set_write_buffer_limits(high=_BUFFERED_BYTES_MAX)
        transport.write(_MAGIC + self._key)

    def data_received(self, data: bytes) -> None:
        """Handle the receiver's only message, which confirms the key."""
        if not self.taken.done() and data == _MAGIC:
            self.is_free = True
            self._room.set()
            self.taken.set_result(None)
        else:
            self.close()

    def pause_writing(self) -> None:
        """Stop writing while the buffer is full."""
        self.is_free = False
        self._room.clear()

    def resume_writing(self) -> None:
        """Resume writing."""
        self.is_free = True
        self._room.set()

    def connection_lost(self, exc: Exception | None) -> None:
        """Wake all waiters."""
        disown_descriptor(self._descriptor)
        self.is_free = False
        self.ended.set()
        self._room.set()
        if not self.taken.done():
            self.taken.set_exception(exc or ConnectionError("the receiver did not accept the key"))
            self.taken.exception()  # Mark it as retrieved, in case the attempt was abandoned.

    async def drained(self) -> bool:
        """Wait for buffer space, and return whether the connection is still open."""
        await self._room.wait()
        return self.is_free

    def send(self, message: Message, traces: Sequence[EntryTrace] = ()) -> None:
        """Send a message. `is_free` must be true."""
        assert self._transport is not None
        self._transport.write(pack(message, traces))

    async def finish(self) -> None:
        """Send the end marker and wait until the receiver has read everything."""
        self.is_free = False
        if self._transport is not None and not self.ended.is_set():
            self._transport.write(END)
            await self.ended.wait()

    def close(self) -> None:
        """Abort the connection."""
        self.is_free = False
        if self._transport is not None:
            self._transport.abort()


async def connect(
    address: str, offer: pb.TcpOffer, secure: Callable[[], Secured | None] = lambda: None
) -> SendingConnection | None:
    """Connect to the port that a node has offered, or return None if that fails.

    `secure` returns the TLS settings, if any.
    """
    host, _, port = address.rpartition(":")
    if not offer.port or port != str(offer.beside_port):
        return None  # There is no offer, or the address is a forwarded port.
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
    """Permission for one direct connection. `corrupt` completes on undecodable data."""

    def __init__(self, greeting: pb.Greeting, take: Take) -> None:
        self.key = secrets.token_bytes(_KEY_BYTES)
        self.corrupt: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._greeting = greeting
        self._take = take
        self._unpacker = Unpacker(greeting)
        self._transport: asyncio.Transport | None = None

    def admit(self, transport: asyncio.Transport) -> None:
        """Read from this connection, and close any earlier one."""
        self.close()
        self._transport, self._unpacker = transport, Unpacker(self._greeting)

    def receive(self, transport: asyncio.Transport, data: bytes) -> None:
        """Decode data and deliver the complete messages."""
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
        """Abort the connection, if there is one."""
        if self._transport is not None:
            self._transport.abort()
            self._transport = None


class ReceivingConnection(asyncio.Protocol):
    """The receiving end of a direct connection, which reads a key and then messages.

    Its transport is in `connected` for as long as the connection is open.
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
        """Wait for the key with a timeout, or abort if no key has been issued."""
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        self._connected.add(transport)
        if not self._admissions:
            transport.abort()
            return
        loop = asyncio.get_running_loop()
        self._greeting_timer = loop.call_later(_GREETING_SECONDS, transport.abort)

    def data_received(self, data: bytes) -> None:
        """Check the key, or pass the data to the admission."""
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
        """Clean up. The sender falls back to its gRPC stream."""
        self._stop_waiting()
        if self._transport is not None:
            self._connected.discard(self._transport)

    def _stop_waiting(self) -> None:
        if self._greeting_timer is not None:
            self._greeting_timer.cancel()
            self._greeting_timer = None


class TcpListener:
    """Accepts direct connections next to the gRPC port of one node."""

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
        """Listen on a free port of the host. If that fails, no connections are offered.

        A second call moves to a new port and keeps the existing connections.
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
            _logger.info("cannot listen for direct TCP connections, using gRPC only: %s", error)
            return
        self._port = self._server.sockets[0].getsockname()[1]
        self._beside_port = beside_port
        own_port(self._port)

    def admit(self, greeting: pb.Greeting, take: Take) -> Admission:
        """Allow the sender of a greeting one connection, until `dismiss`."""
        admission = Admission(greeting, take)
        self._admissions[admission.key] = admission
        return admission

    def offer(self, admission: Admission) -> pb.TcpOffer | None:
        """Return the offer to include in the welcome, or None if not listening."""
        if self._server is None:
            return None
        return pb.TcpOffer(port=self._port, key=admission.key, beside_port=self._beside_port)

    def dismiss(self, admission: Admission) -> None:
        """Close an admission's connection and invalidate its key."""
        self._admissions.pop(admission.key, None)
        admission.close()

    def close(self) -> None:
        """Stop listening and close all connections, including those without a key."""
        self._stop_listening()
        for admission in list(self._admissions.values()):
            self.dismiss(admission)
        for transport in self._connected:
            transport.abort()

    def _stop_listening(self) -> None:
        server, self._server = self._server, None
        if server is not None:
            # asyncio needs one loop iteration to wrap an accepted socket in a transport, and leaks
            # the socket if the server is closed meanwhile.
            loop = server.get_loop()
            for listening in server.sockets:
                loop.remove_reader(listening.fileno())
            loop.call_soon(server.close)
            loop.call_soon(disown_port, self._port)


def _prepare(transport: asyncio.Transport) -> int:
    """Set the TCP user timeout, hide the socket from forks and return its descriptor."""
    found: socket.socket = transport.get_extra_info("socket")
    if hasattr(socket, "TCP_USER_TIMEOUT"):
        found.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _SILENCE_MS)
    own_descriptor(found.fileno())
    return found.fileno()
