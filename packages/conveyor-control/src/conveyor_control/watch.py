"""An observable value with change notifications.

A `Watch` is level-triggered and keeps no history. A late observer sees only the newest value, no
change is missed between reading and waiting, and publishing an equal value is not a change.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import Generic, TypeVar

T = TypeVar("T")


class Watch(Generic[T]):
    """A value with one publisher and any number of observers, on one event loop."""

    def __init__(self, value: T) -> None:
        self._value = value
        self._changed = asyncio.Event()

    @property
    def value(self) -> T:
        """The current value."""
        return self._value

    def publish(self, value: T) -> bool:
        """Set the value, and return whether it changed."""
        if value == self._value:
            return False
        self._value = value
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()
        return True

    async def wait_for(self, test: Callable[[T], bool], timeout: float | None = None) -> T:
        """Wait until the value satisfies `test`, which may be immediately, and return it.

        Raises:
            TimeoutError: The value did not satisfy `test` within `timeout` seconds.
        """
        async with asyncio.timeout(timeout):
            while not test(self._value):
                await self._changed.wait()
        return self._value

    async def changed(self, timeout: float | None = None) -> bool:
        """Wait for the next change. Return False if there is none within `timeout` seconds."""
        waited_for = self._changed
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await waited_for.wait()
        return waited_for.is_set()

    async def values(self) -> AsyncIterator[T]:
        """Yield the current value, and then the newest value after each change."""
        while True:
            changed = self._changed
            yield self._value
            await changed.wait()
