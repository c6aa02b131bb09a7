"""How two processes come to a stream: an offer, a listener, a connection.

Whoever listens makes an `Offer` and has it carried to the other side by gRPC; whoever wants to
connects to it. An offer names a port or a socket, never a host: the peer is reached under the
address at which its gRPC server answers. Its ticket is a random number that the connection has to
show, so that a port which belongs to another process by now is noticed, and one that a stranger
found is of no use to him.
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
"""The name of this carrier wherever carriers are named."""
_LOOPBACK = ("127.0.0.1", "::1", "localhost")


@dataclass(frozen=True, slots=True)
class Offer:
    """Where a process takes streams.

    Attributes:
        place: `tcp:PORT`, or `unix:PATH`; a path that begins with `@` is an abstract one.
        ticket: What the introduction has to show.
    """

    place: str
    ticket: str

    def __str__(self) -> str:
        return f"{STREAM} {self.place} {self.ticket}"

    def admits(self, ticket: str) -> bool:
        """Whether somebody has this offer's ticket; how long it takes says nothing about it."""
        return compare_digest(ticket.encode(), self.ticket.encode())

    @staticmethod
    def parse(text: str) -> Offer | None:
        """Return the offer in a text, or None if it is one of another carrier."""
        match text.split(" "):
            case [name, place, ticket] if name == STREAM and place.startswith(("tcp:", "unix:")):
                return Offer(place, ticket)
            case _:
                return None


def new_ticket() -> str:
    """Return a ticket that nobody can guess."""
    return token_hex(16)


class StreamListener:
    """Accepts streams for one purpose.

    Args:
        purpose: What connections have to be for.
        meet: Looks at who connects; see `stream.Meet`.
        cluster: Identity of the cluster, if there is one.
        limits: Bounds of each connection.
        connections_max: How many may be open at a time; the next one is refused.
        tls: With it, only TLS is spoken.
        session: Name under which this side goes on after a connection has broken, if it does.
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
        """Listen for those who reach a gRPC server on `host`; return the place for offers.

        On the loopback interface it is an abstract unix socket, where there are any: the same can
        reach it, and its messages come in fewer pieces.

        Raises:
            OSError: The address is not ours.
        """
        if host in _LOOPBACK and abstract_sockets():
            return await self.listen_unix()
        return await self.listen_tcp(host)

    async def listen_tcp(self, host: str, port: int = 0) -> str:
        """Listen on a port, by default any free one; return the place for offers.

        Raises:
            OSError: The address is taken or not ours.
        """
        loop = asyncio.get_running_loop()
        if (bound := wildcard_socket(host, port)) is not None:
            self._server = await loop.create_server(self._accept, sock=bound, ssl=self._tls)
        else:
            self._server = await loop.create_server(self._accept, host, port, ssl=self._tls)
        return f"tcp:{self._server.sockets[0].getsockname()[1]}"

    async def listen_unix(self, path: str = "") -> str:
        """Listen on a unix socket; return the place for offers.

        Without a path it is an abstract one with a random name: it leaves no file, and it is shared
        by the containers of a pod, which have their network in common and not their disks.

        Raises:
            OSError: The path cannot be used.
        """
        path = path or f"@conveyor-{token_hex(8)}"
        loop = asyncio.get_running_loop()
        self._server = await loop.create_unix_server(self._accept, _bindable(path), ssl=self._tls)
        return f"unix:{path}"

    async def close(self, reason: str = "the process ends", within_s: float = 1.0) -> None:
        """Accept nothing more and end what is open; the other sides have `within_s` to hear it."""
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
        """Connections that are open."""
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
    """A connection that its listener knows for as long as it is open."""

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
    """Whether this host has unix sockets without a file."""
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
    """Take an offer: return the connection once the other side has accepted it.

    Args:
        offer: From the other side.
        host: Where its gRPC server answers.
        purpose: What the connection is for.
        receive: Takes what comes.
        cluster: Identity of the cluster, if there is one.
        session: Name under which this side goes on after a connection has broken, if it does.
        limits: Bounds.
        tls: With it, only TLS is spoken.
        server_name: The name that the other side's certificate must have; by default `host`.
        token: Shown to the other side, if that wants one.

    Raises:
        OSError: Nobody is there, or (`ssl.SSLError`) no trust.
        StreamRefused: The other side does not want it, or does not speak this carrier.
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
        stream.abort("given up")
        raise
    return stream


def _bindable(path: str) -> str:
    return f"\0{path[1:]}" if path.startswith("@") else path
