"""Closes an asyncio server without leaking a connection that is being accepted.

asyncio needs several loop iterations between accepting a connection and notifying its protocol. If
the server is closed in between, the connection stays open forever without an owner.
"""

from __future__ import annotations

import asyncio

_TURNS = 3
"""Loop iterations: one for the transport, one for the protocol, one to start a handler's task."""


async def stop_accepting(server: asyncio.Server) -> None:
    """Close a server after every accepted connection has reached its protocol."""
    loop = server.get_loop()
    for listening in server.sockets:
        loop.remove_reader(listening.fileno())
    try:
        for _ in range(_TURNS):
            await asyncio.sleep(0)
    finally:
        server.close()
