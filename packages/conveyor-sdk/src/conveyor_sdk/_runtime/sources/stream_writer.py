"""Writes to a gRPC stream in a way that always lets the stream be ended.

A write cannot be cancelled once it has started. Cancelling the coroutine only stops the wait: gRPC
still holds the operation, and rejects both another write and the final status
(`GRPC_CALL_ERROR_TOO_MANY_OPERATIONS`). The call then never ends and delays shutdown for the whole
drain time.

A started write is therefore left to finish. The next write waits for it, and so does the code that
ends the stream (`settle`). It finishes at the latest when the connection closes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any


class StreamWriter:
    """Serializes all writes to one stream.

    Args:
        write: Writes a message, like a servicer's `context.write`.
    """

    def __init__(self, write: Callable[[Any], Awaitable[None]]) -> None:
        self._write = write
        self._turn = asyncio.Lock()
        self._begun: asyncio.Future[None] | None = None

    async def write(self, message: Any) -> None:
        """Write a message after all earlier ones. Cancelling this only stops the wait."""
        async with self._turn:
            await self.settle()
            self._begun = asyncio.ensure_future(self._write(message))
            await asyncio.shield(self._begun)

    async def settle(self) -> None:
        """Wait until no write is in progress, ignoring its outcome."""
        while (begun := self._begun) is not None and not begun.done():
            await asyncio.wait({begun})
        if begun is not None and not begun.cancelled():
            begun.exception()  # Mark it as retrieved. A caller that awaited the write has seen it.
