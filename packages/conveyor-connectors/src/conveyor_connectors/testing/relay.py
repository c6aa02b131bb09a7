"""A TCP relay on loopback, which takes a server away from a connector without stopping it."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Literal

from conveyor_connectors.testing.background import Background

Mode = Literal["forward", "reset", "silent"]
_CHUNK_BYTES = 1 << 16


class Relay:
    """Forwards connections to a server.

    It has its own event loop, because a driver may block that of the connector. It keeps its port
    during an outage, so that no other process can take it.

    Attributes:
        port: The port on 127.0.0.1.
        accepted: The number of connections so far.
    """

    def __init__(self, host: str, port: int, timeout: float) -> None:
        self.accepted = 0
        self._target = host, port
        self._mode: Mode = "forward"
        self._clients: set[asyncio.StreamWriter] = set()
        self._background = Background(timeout)
        listening = asyncio.start_server(self._serve, "127.0.0.1", 0)
        self._server = self._background.run(listening, "the relay")
        self.port: int = self._server.sockets[0].getsockname()[1]

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return len(self._clients)

    def switch(self, mode: Mode) -> None:
        """Break all connections. New ones are forwarded, closed at once, or never responded to."""
        self._background.run(self._switch(mode), "the relay")

    def close(self) -> None:
        """Stop listening, and break all connections."""
        self._background.run(self._close(), "the relay")
        self._background.close()

    async def _switch(self, mode: Mode) -> None:
        self._mode = mode
        for client in self._clients:
            client.transport.abort()

    async def _close(self) -> None:
        for sock in self._server.sockets:
            asyncio.get_running_loop().remove_reader(sock.fileno())
        await self._switch("reset")
        # These tasks include the ones that set up a connection that was just accepted.
        while others := asyncio.all_tasks() - {asyncio.current_task(), self._background.main}:
            await asyncio.wait(others)
        self._server.close()

    async def _serve(self, reader: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        self.accepted += 1
        self._clients.add(client)
        try:
            with suppress(OSError):
                if self._mode == "forward":
                    await self._forward(reader, client)
                while self._mode == "silent" and await reader.read(_CHUNK_BYTES):
                    pass
        finally:
            self._clients.remove(client)
            client.close()

    async def _forward(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        responses, server = await asyncio.open_connection(*self._target)
        try:
            await asyncio.gather(_copy(requests, server), _copy(responses, client))
        finally:
            server.transport.abort()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError):
        while data := await reader.read(_CHUNK_BYTES):
            writer.write(data)
            await writer.drain()
    writer.close()
