"""The bounded write queue of a lane stream, which merges messages while they wait.

Concatenating serialized protobuf messages of one type merges them. Everything queued during the
previous write is therefore sent as one message, while an idle stream sends each message
immediately. This needs no timer and pays gRPC's per-message cost once per bundle. A message that
opens lanes is never merged, because its fields must not mix with those of the lanes' previous
incarnation.

The limit is in bytes. Credit keeps the queue far below it, so reaching it means that the peer has
stopped reading. The stream is then aborted; the sender still retains the unacknowledged frames.
"""

from __future__ import annotations

import asyncio
from collections import deque

BUNDLE_BYTES_TARGET = 512 * 1024
OUTBOX_BYTES_MAX = 64 * 1024 * 1024


class LinkQueue:
    """A queue of serialized messages with one reader."""

    def __init__(self, bytes_max: int = OUTBOX_BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        self._parts: deque[tuple[bytes, bool]] = deque()
        self._wake = asyncio.Event()
        self._closed = False

    def put(self, message: bytes, *, alone: bool = False) -> bool:
        """Queue a message. Return False if the queue is full or closed."""
        if self._closed or self._bytes + len(message) > self._bytes_max:
            return False
        self._parts.append((message, alone))
        self._bytes += len(message)
        self._wake.set()
        return True

    async def take(self) -> bytes | None:
        """Wait for the next bundle. Return None once the queue is closed and empty."""
        while not self._parts:
            if self._closed:
                return None
            self._wake.clear()
            await self._wake.wait()
        message, alone = self._parts.popleft()
        bundle, size = [message], len(message)
        while self._parts and not alone and not self._parts[0][1] and size < BUNDLE_BYTES_TARGET:
            message, _ = self._parts.popleft()
            bundle.append(message)
            size += len(message)
        self._bytes -= size
        return bundle[0] if len(bundle) == 1 else b"".join(bundle)

    def close(self) -> None:
        """Reject further messages; `take` still returns those already queued."""
        self._closed = True
        self._wake.set()

    @property
    def idle(self) -> bool:
        """Whether the queue is open and empty."""
        return not (self._parts or self._closed)

    @property
    def bytes_waiting(self) -> int:
        """The number of queued bytes."""
        return self._bytes
