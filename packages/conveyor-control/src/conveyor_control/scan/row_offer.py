"""Negotiate a `RowConnection` while rows continue to flow over the gRPC call.

The serving node listens for this one reader on the address that the reader connected to, and sends
the port and a ticket over the call. Nothing needs to be configured: if the port is unreachable, the
rows stay on the call. A connection is rejected if it lacks the ticket or, with TLS, the calling
node's certificate.
"""

from __future__ import annotations

import asyncio
import hmac
import socket
import ssl
from collections.abc import Callable, Coroutine
from contextlib import ExitStack, suppress
from ipaddress import ip_address
from itertools import chain
from secrets import token_bytes
from typing import Any
from urllib.parse import unquote

from conveyor_control.members import NodeId
from conveyor_control.scan.row_connection import RowConnection
from conveyor_control.tls import ClusterTls
from conveyor_control.wire import scan_pb2 as wire

_TICKET_BYTES = 16
_HANDSHAKE_TIMEOUT_SECONDS = 5.0
"""The timeout of each handshake step."""


class Meeting:
    """A data connection that is being established in the background, and may fail."""

    def __init__(
        self, coming: Coroutine[Any, Any, RowConnection], then: Callable[[], None] | None = None
    ) -> None:
        """Start connecting. `then` is called when the attempt succeeds or fails."""
        self._task = asyncio.create_task(coming)
        if then is not None:
            self._task.add_done_callback(lambda _: then())

    @property
    def done(self) -> bool:
        """Whether the connection is established."""
        task = self._task
        return task.done() and not task.cancelled() and task.exception() is None

    async def connection(self) -> RowConnection:
        """Wait for the connection, or raise `OSError`. `aclose` closes it."""
        return await asyncio.shield(self._task)

    async def aclose(self) -> None:
        """Cancel the attempt and close the connection, even if this call is cancelled."""
        self._task.cancel()
        if self._task.done():
            _close(self._task)
            return
        self._task.add_done_callback(_close)
        await asyncio.wait([self._task])


def _close(meeting: asyncio.Task[RowConnection]) -> None:
    if not meeting.cancelled() and meeting.exception() is None:
        meeting.result().close()


def offer_rows(reader: str, node: NodeId, tls: ClusterTls | None) -> tuple[wire.RowsOffer, Meeting]:
    """Listen for the reader of a scan.

    Args:
        reader: The reader's peer address, as gRPC reports it.
        node: The reader's node ID, which is verified if TLS is in use.
        tls: This process's credentials.

    Raises:
        OSError: The reader is not connected over IP, or no port can be bound.
        ValueError: The peer address cannot be parsed.
    """
    family, host = _address_towards(reader)
    listener = socket.create_server((host, 0), family=family, backlog=8)
    listener.setblocking(False)
    ticket = token_bytes(_TICKET_BYTES)
    meeting = Meeting(_wait_for(listener, ticket, node, tls), listener.close)
    return wire.RowsOffer(port=listener.getsockname()[1], ticket=ticket), meeting


def take_offer(
    offer: wire.RowsOffer, address: str, node: NodeId, tls: ClusterTls | None, idle_seconds: float
) -> Meeting:
    """Connect to the offered port on the host of `address`, with an idle timeout."""
    return Meeting(_go_to(offer, address, node, tls, idle_seconds))


def _address_towards(reader: str) -> tuple[socket.AddressFamily, str]:
    """Return the local address that is used to reach a peer."""
    kind, _, place = unquote(reader).partition(":")
    if kind not in {"ipv4", "ipv6"}:
        raise OSError(f"{reader} is not an IP address")
    host, _, port = place.rpartition(":")
    there = ip_address(host.strip("[]"))
    there = getattr(there, "ipv4_mapped", None) or there  # Dual-stack sockets map IPv4.
    family = socket.AF_INET if there.version == 4 else socket.AF_INET6
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.connect((str(there), int(port)))  # Selects the local address; sends nothing.
        return family, probe.getsockname()[0]


async def _wait_for(
    listener: socket.socket, ticket: bytes, node: NodeId, tls: ClusterTls | None
) -> RowConnection:
    while True:
        connection = RowConnection(await _accepted(listener), _HANDSHAKE_TIMEOUT_SECONDS)
        try:
            if await _is_reader(connection, ticket, node, tls):
                return connection
        except (OSError, ValueError):
            pass  # Do not tell an unknown client why it was rejected.
        except BaseException:
            connection.close()
            raise
        connection.close()


async def _accepted(listener: socket.socket) -> socket.socket:
    """Accept a connection. Unlike `sock_accept`, this leaks none when cancelled."""
    loop, somebody = asyncio.get_running_loop(), asyncio.Event()
    while True:
        loop.add_reader(listener, somebody.set)
        try:
            await somebody.wait()
        finally:
            loop.remove_reader(listener)
        somebody.clear()
        with suppress(BlockingIOError, ConnectionAbortedError):  # The client has already left.
            return listener.accept()[0]


async def _is_reader(
    connection: RowConnection, ticket: bytes, node: NodeId, tls: ClusterTls | None
) -> bool:
    if tls is not None:
        certificate = await connection.secure(tls.socket_context(ssl.Purpose.CLIENT_AUTH))
        if tls.node_of(certificate) != node:
            return False
    return hmac.compare_digest(await connection.receive_ticket(len(ticket)), ticket)


async def _go_to(
    offer: wire.RowsOffer, address: str, node: NodeId, tls: ClusterTls | None, idle_seconds: float
) -> RowConnection:
    host = address.rpartition(":")[0].strip("[]")
    async with asyncio.timeout(_HANDSHAKE_TIMEOUT_SECONDS):
        connected = await _connected(host, offer.port)
    connection = RowConnection(connected, _HANDSHAKE_TIMEOUT_SECONDS)
    try:
        if tls is not None:
            context = tls.socket_context(ssl.Purpose.SERVER_AUTH)
            await connection.secure(context, tls.dns_name(node))
        await connection.send_ticket(offer.ticket)
        connection.set_idle_seconds(idle_seconds)
    except BaseException:
        connection.close()
        raise
    return connection


async def _connected(host: str, port: int) -> socket.socket:
    """Connect to the first reachable address of a host."""
    loop = asyncio.get_running_loop()
    # gRPC resolves localhost to both addresses, regardless of the system resolver.
    hosts = ("127.0.0.1", "::1") if host == "localhost" else (host,)
    places = [await loop.getaddrinfo(one, port, type=socket.SOCK_STREAM) for one in hosts]
    trouble = OSError(f"{host} has no address")
    for family, kind, protocol, _, place in chain.from_iterable(places):
        with ExitStack() as unless_connected:
            try:
                connecting = unless_connected.enter_context(socket.socket(family, kind, protocol))
                connecting.setblocking(False)
                await loop.sock_connect(connecting, place)
            except OSError as error:
                trouble = error
            else:
                unless_connected.pop_all()
                return connecting
    raise trouble
