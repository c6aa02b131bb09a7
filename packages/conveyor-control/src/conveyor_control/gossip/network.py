"""The packet transport of gossip: UDP, or a replacement in simulations."""

from __future__ import annotations

import asyncio
import ipaddress
import socket
from collections.abc import Callable
from typing import Any, Protocol, TypeAlias, cast

from conveyor_control.errors import StoreUnavailable

Address: TypeAlias = tuple[Any, ...]
"""A socket address, which starts with a numeric host and a port."""

UNSENT_BYTES_MAX = 1024 * 1024

Receiver: TypeAlias = Callable[[bytes, Address], None]


class Port(Protocol):
    """An open datagram socket."""

    address: Address

    def send(self, packet: bytes, to: Address) -> None:
        """Send a packet, without any guarantee of delivery."""
        ...

    def literal(self, name: str) -> Address | None:
        """Parse a numeric `host:port`, or return None if the name must be resolved."""
        ...

    async def look_up(self, name: str) -> list[Address]:
        """Resolve `host:port` without blocking the event loop.

        Raises:
            OSError: The name cannot be resolved at present.
        """
        ...

    def close(self) -> None:
        """Close the socket."""
        ...


class Network(Protocol):
    """A factory for datagram sockets."""

    async def open(self, listen: str, receive: Receiver, *, loopback_only: bool) -> Port:
        """Listen on `host:port`. Port 0 selects a free port.

        Raises:
            ValueError: The address is invalid, or is not on loopback despite `loopback_only`.
            StoreUnavailable: The address is in use.
        """
        ...


def split_address(name: str) -> tuple[str, int]:
    """Split `host:port` or `[host]:port` into host and port.

    Raises:
        ValueError: The address has neither form.
    """
    host, colon, port = name.rpartition(":")
    if not colon or not host or not port.isdecimal() or int(port) > 65_535:
        raise ValueError(f"{name!r:.100} is not an address of the form host:port")
    return host.removeprefix("[").removesuffix("]"), int(port)


def join_address(host: str, port: int) -> str:
    """Return `host:port`, with brackets around an IPv6 host."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_wildcard(host: str) -> bool:
    """Return whether a host is a wildcard address, such as `0.0.0.0`."""
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False


class UdpNetwork:
    """A `Network` that uses real UDP sockets."""

    async def open(self, listen: str, receive: Receiver, *, loopback_only: bool) -> UdpPort:
        """Bind a UDP socket."""
        host, number = split_address(listen)
        loop = asyncio.get_running_loop()
        try:
            found = await loop.getaddrinfo(host, number, type=socket.SOCK_DGRAM)
            family, *_, address = found[0]
            if loopback_only and not ipaddress.ip_address(str(address[0])).is_loopback:
                raise ValueError(
                    f"{listen} is reachable from other machines, and gossip without a key trusts "
                    "any sender; set a cluster key in `keys`, or pass insecure=True"
                )
            _, port = await loop.create_datagram_endpoint(
                lambda: UdpPort(receive),
                local_addr=(str(address[0]), int(address[1])),
                family=family,
            )
        except OSError as error:
            raise StoreUnavailable(f"gossip cannot listen on {listen}: {error}") from error
        return port


class UdpPort(asyncio.DatagramProtocol):
    """A UDP socket."""

    address: Address

    def __init__(self, receive: Receiver) -> None:
        self._receive = receive
        self._transport: asyncio.DatagramTransport
        self._family = socket.AF_INET

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport."""
        self._transport = cast("asyncio.DatagramTransport", transport)
        self.address = transport.get_extra_info("sockname")
        self._family = transport.get_extra_info("socket").family

    def datagram_received(self, data: bytes, addr: Address) -> None:
        """Pass a packet to the receiver."""
        self._receive(data, addr)

    def error_received(self, exc: Exception) -> None:
        """Ignore delivery errors. The failure detector notices the silent node."""

    def send(self, packet: bytes, to: Address) -> None:
        """Send a packet, or drop it if the send buffer is full."""
        # Missing from the type stubs.
        unsent: int = cast("Any", self._transport).get_write_buffer_size()
        if not self._transport.is_closing() and unsent < UNSENT_BYTES_MAX:
            self._transport.sendto(packet, to)

    def literal(self, name: str) -> Address | None:
        """Parse a numeric address of this socket's family, or return None."""
        host, port = split_address(name)
        try:
            version = ipaddress.ip_address(host).version
        except ValueError:
            return None
        same = (version == 6) == (self._family == socket.AF_INET6)
        return (host, port) if same else None

    async def look_up(self, name: str) -> list[Address]:
        """Resolve a name with the system resolver, in a thread."""
        host, port = split_address(name)
        flags = socket.AI_V4MAPPED if self._family == socket.AF_INET6 else 0
        found = await asyncio.get_running_loop().getaddrinfo(
            host, port, family=self._family, type=socket.SOCK_DGRAM, flags=flags
        )
        return [address for *_, address in found]

    def close(self) -> None:
        """Close the socket."""
        self._transport.close()
