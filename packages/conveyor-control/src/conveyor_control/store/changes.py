"""Decide when to poll a prefix of a store again.

Followers always read the current state, never a log of events. They poll immediately when the store
reports a change, and periodically otherwise. Stores with notifications are also polled
occasionally, because a notification can be lost.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from conveyor_control.store.base import ControlStore

_LOOKS_TOLD = 10  # A store with notifications is polled this many times less often.


class Changes:
    """A change notifier. To miss no change, call `clear`, read, and then `wait`."""

    def __init__(self, store: ControlStore, prefix: str, look_seconds: float) -> None:
        self._told = store.watch(prefix)
        self._seconds = look_seconds * (_LOOKS_TOLD if self._told else 1)
        self._changed = self._told or asyncio.Event()

    def clear(self) -> None:
        """Forget earlier notifications. Call this before reading."""
        self._changed.clear()

    async def wait(self, at_most: float | None = None) -> None:
        """Wait for a change, the polling interval, or `at_most` seconds."""
        with suppress(TimeoutError):
            async with asyncio.timeout(min(self._seconds, at_most or self._seconds)):
                await self._changed.wait()
