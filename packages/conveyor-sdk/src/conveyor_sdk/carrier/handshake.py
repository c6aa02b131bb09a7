"""Establishes a stream between two processes: the offer, the listener and `connect`.

The listener creates an `Offer`, which reaches the peer over gRPC. An offer names a port or a socket
but never a host, because the peer uses the host of the gRPC server. Its ticket is a random number
that a connection must present. That detects a port that now belongs to another process, and makes
the port useless to a stranger who finds it.
"""

from __future__ import annotations

import asyncio
import ssl
import sys
from dataclasses import dataclass
from secrets import compare_digest, token_hex

from conveyor_sdk.carrier.accepting import stop_accepting
from conveyor_sdk.carrier.errors import StreamRefused
from conveyor_sdk.carrier.stream import Meet, MessageStream, Receive, StreamLimits
from conveyor_sdk.carrier.wildcard import wildcard_socket
from conveyor_sdk.wire.carrier_pb2 import Introduction

STREAM = "stream"
"""The name of the stream transport in offers and settings."""
_LOOPBACK = ("127.0.0.1", "::1", "localhost")


@dataclass(frozen=True, slots=True)
class Offer:
    """The address and ticket with which a process accepts streams.

    Attributes:
        place: `tcp:PORT` or `unix:PATH`. A path that starts with `@` is an abstract socket.
        ticket: The secret that the peer's introduction must present.
    """

    place: str
    ticket: str

    def __str__(self) -> str:
        return f"{STREAM} {self.place} {self.ticket}"

    def admits(self, ticket: str) -> bool:
        """Return whether `ticket` matches this offer's, in constant time."""
        return compare_digest(ticket.encode(), self.ticket.encode())

    @staticmethod
    def parse(text: str) -> Offer | None:
        """Parse an offer, or return None if it is for another transport."""
        match text.split(" "):
            case [name, place, ticket] if name == STREAM and place.startswith(("tcp:", "unix:")):
                return Offer(place, ticket)
            case _:
                return None


def new_ticket() -> str:
    """Return a new, unguessable ticket."""
    return token_hex(16)


class StreamListener:
    """Accepts streams for one purpose.

    Args:
        purpose: The purpose that connections must declare.
        meet: Inspects each peer's introduction; see `stream.Meet`.
        cluster: The cluster's identity, if there is one.
        limits: The limits of each connection.
        connections_max: The maximum number of open connections. Further ones are rejected.
        tls: If given, connections must use TLS.
        session: The session name under which this side resumes after a broken connection, if it
            does.
    """

    def __init__(
        self,
        purpose: str,
        meet: Meet,
        *,
        cluster: str = "",
        session: str = "",
        limits: StreamLimits | None = None,
        connections_max: int = 1_024,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self._mine = Introduction(purpose=purpose, cluster=cluster, session=session)
        self._meet = meet
        self._limits = limits or StreamLimits()
        self.connections_max = connections_max
        self._tls = tls
        self._streams: set[MessageStream] = set()
        self._server: asyncio.Server | None = None

    async def listen_beside(self, host: str) -> str:
        """Listen for the clients of a gRPC server on `host`. Return the address for offers.

        On loopback this uses an abstract Unix socket if the platform has them. The same clients can
        reach it, and messages arrive in fewer pieces.

        Raises:
            OSError: The address is not local.
        """
        if host in _LOOPBACK and abstract_sockets():
            return await self.listen_unix()
        return await self.listen_tcp(host)

    async def listen_tcp(self, host: str, port: int = 0) -> str:
        """Listen on a port, by default any free one. Return the address for offers.

        Raises:
            OSError: The address is in use or is not local.
        """
        loop = asyncio.get_running_loop()
        if (bound := wildcard_socket(host, port)) is not None:
            self._server = await loop.create_server(self._accept, sock=bound, ssl=self._tls)
        else:
            self._server = await loop.create_server(self._accept, host, port, ssl=self._tls)
        return f"tcp:{self._server.sockets[0].getsockname()[1]}"

    async def listen_unix(self, path: str = "") -> str:
        """Listen on a Unix socket. Return the address for offers.

        Without a path, it is an abstract socket with a random name. That leaves no file, and is
        reachable from all containers of a pod, which share a network but no file system.

        Raises:
            OSError: The path cannot be used.
        """
        path = path or f"@conveyor-{token_hex(8)}"
        loop = asyncio.get_running_loop()
        self._server = await loop.create_unix_server(self._accept, _bindable(path), ssl=self._tls)
        return f"unix:{path}"

    async def close(self, reason: str = "the process ends", within_s: float = 1.0) -> None:
        """Stop accepting and close all connections, giving peers `within_s` to read the reason."""
        if self._server is not None:
            await stop_accepting(self._server)
        streams = list(self._streams)
        for stream in streams:
            stream.finish(reason)
        heard = asyncio.gather(*[stream.closed() for stream in streams])
        await asyncio.wait((heard,), timeout=within_s)
        for stream in streams:
            stream.abort(reason)
        await heard

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return len(self._streams)

    def _accept(self) -> MessageStream:
        return _Accepted(self._mine, self._meet_one, self._limits, self._streams)

    def _meet_one(self, introduction: Introduction, stream: MessageStream) -> Receive:
        if len(self._streams) > self.connections_max:
            raise StreamRefused(
                f"this process has {self.connections_max} connections, which is its limit"
            )
        return self._meet(introduction, stream)


class _Accepted(MessageStream):
    """A connection that is registered with its listener while it is open."""

    def __init__(
        self, mine: Introduction, meet: Meet, limits: StreamLimits, listed: set[MessageStream]
    ) -> None:
        super().__init__(mine, meet, limits, accepting=True)
        self._listed = listed

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._listed.add(self)

    def connection_lost(self, exc: Exception | None) -> None:
        self._listed.discard(self)
        super().connection_lost(exc)


def abstract_sockets() -> bool:
    """Return whether this platform has abstract Unix sockets."""
    return sys.platform == "linux"


async def connect(
    offer: Offer,
    host: str,
    purpose: str,
    receive: Receive,
    *,
    cluster: str = "",
    session: str = "",
    limits: StreamLimits | None = None,
    tls: ssl.SSLContext | None = None,
    server_name: str | None = None,
    token: str = "",
) -> MessageStream:
    """Connect to an offer, and return the stream once the peer has accepted it.

    Args:
        offer: The peer's offer.
        host: The host of the peer's gRPC server.
        purpose: The purpose of the connection.
        receive: Called with each received message.
        cluster: The cluster's identity, if there is one.
        session: The session name under which this side resumes after a broken connection, if it
            does.
        limits: The limits of the connection.
        tls: If given, the connection uses TLS.
        server_name: The name that the peer's certificate must have. Defaults to `host`.
        token: The token to present, if the peer requires one.

    Raises:
        OSError: The peer is unreachable, or the TLS handshake failed (`ssl.SSLError`).
        StreamRefused: The peer rejected the connection, or does not support this transport.
    """
    limits = limits or StreamLimits()
    loop = asyncio.get_running_loop()
    mine = Introduction(
        purpose=purpose, ticket=offer.ticket, cluster=cluster, session=session, token=token
    )

    def make() -> MessageStream:
        return MessageStream(mine, lambda *_: receive, limits, accepting=False)

    kind, _, place = offer.place.partition(":")
    name = (server_name or host) if tls else None
    async with asyncio.timeout(limits.patience_s):
        if kind == "unix":
            _, stream = await loop.create_unix_connection(
                make, _bindable(place), ssl=tls, server_hostname=name
            )
        else:
            _, stream = await loop.create_connection(
                make, host, int(place), ssl=tls, server_hostname=name
            )
    try:
        await stream.met()
    except asyncio.CancelledError:
        stream.abort("the connection attempt was cancelled")
        raise
    return stream


def _bindable(path: str) -> str:
    return f"\0{path[1:]}" if path.startswith("@") else path
