"""`SwallowingProxy`: connections that stay open but deliver nothing.

This happens when a machine disappears or a firewall drops its connection state.
"""

from __future__ import annotations

import asyncio


class SwallowingProxy:
    """A proxy in front of a node that can silently drop all traffic."""

    def __init__(self) -> None:
        self._servers: list[asyncio.Server] = []
        self._writers: list[asyncio.StreamWriter] = []
        self._tasks: list[asyncio.Task[None]] = []

    async def lead_to(self, address: str, at: str = "127.0.0.1") -> str:
        """Return an address on the host `at` that forwards to another address."""
        host, _, port = address.rpartition(":")

        async def connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            there, back = await asyncio.open_connection(host, int(port))
            self._writers += [writer, back]
            for source, sink in ((reader, back), (there, writer)):
                self._tasks.append(asyncio.create_task(self._carry(source, sink)))

        server = await asyncio.start_server(connect, at, 0)
        self._servers.append(server)
        return f"{at}:{server.sockets[0].getsockname()[1]}"

    def swallow(self) -> None:
        """Drop all further traffic on the existing connections."""
        for task in self._tasks:
            task.cancel()

    async def close(self) -> None:
        """Close the listeners and all connections."""
        self.swallow()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for writer in self._writers:
            writer.close()
        for server in self._servers:
            server.close()

    @staticmethod
    async def _carry(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        while data := await source.read(65_536):
            sink.write(data)
            await sink.drain()
        sink.close()
