"""A TCP probe that distinguishes a dead host from a slow TLS handshake.

gRPC reports only that a channel is connecting. A client should abandon a dead host quickly, but
wait for a router that is busy with many handshakes, because moving on would only load the next
router. A second, empty TCP connection tells the two apart, since the kernel accepts it without
involving the process.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from typing import Any


@asynccontextmanager
async def tcp_probe(address: str) -> AsyncIterator[Callable[[], bool]]:
    """Start connecting to `host:port`, and yield a function that says whether it succeeded.

    The function queries the kernel, so it is accurate even if the event loop has been busy.
    """
    with ExitStack() as stack:
        sockets: list[socket.socket] = []
        looking_up = asyncio.create_task(_start_connections(address, stack, sockets))
        try:
            yield lambda: any(map(_is_connected, sockets))
        finally:
            looking_up.cancel()
            await asyncio.wait([looking_up])


async def _start_connections(address: str, stack: ExitStack, sockets: list[socket.socket]) -> None:
    """Start a non-blocking connection to each address that the name resolves to."""
    with suppress(OSError):
        for family, kind, protocol, _, target in await _resolve(address):
            with suppress(OSError):
                sock = stack.enter_context(socket.socket(family, kind, protocol))
                sock.setblocking(False)
                sock.connect_ex(target)
                sockets.append(sock)


async def _resolve(address: str) -> Sequence[tuple[Any, ...]]:
    """Resolve a name. A numeric address needs no resolver thread."""
    host, _, port = address.rpartition(":")
    wanted = host.strip("[]"), int(port)
    kind = socket.SOCK_STREAM
    try:
        return socket.getaddrinfo(*wanted, type=kind, flags=socket.AI_NUMERICHOST)
    except socket.gaierror:
        return await asyncio.get_running_loop().getaddrinfo(*wanted, type=kind)


def _is_connected(sock: socket.socket) -> bool:
    try:
        sock.getpeername()
    except OSError:
        return False
    return True
