"""Closing a server of asyncio without losing sight of a connection.

asyncio takes some turns of the loop from accepting a connection to telling its protocol. If the
server is closed meanwhile, the connection stays open for ever, and nobody knows of it.
"""

from __future__ import annotations

import asyncio

_TURNS = 3
"""One for the transport, one for the protocol, and one in which a handler's task begins."""


async def stop_accepting(server: asyncio.Server) -> None:
    """Close a server, after all that it has accepted has come to its protocol."""
    loop = server.get_loop()
    for listening in server.sockets:
        loop.remove_reader(listening.fileno())
    try:
        for _ in range(_TURNS):
            await asyncio.sleep(0)
    finally:
        server.close()
