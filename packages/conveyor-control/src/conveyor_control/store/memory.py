"""An in-memory `ControlStore`, which is also the reference for the other backends."""

from __future__ import annotations

import asyncio
import builtins
from collections.abc import Iterable
from weakref import WeakKeyDictionary

from conveyor_control.store.base import check_object


class MemoryStore:
    """A `ControlStore` for one process. Calls take effect immediately and in order."""

    def __init__(self) -> None:
        self._objects: dict[str, bytes] = {}
        self._watching: WeakKeyDictionary[asyncio.Event, str] = WeakKeyDictionary()

    async def create(self, key: str, body: bytes) -> bool:
        """Create an object if it is absent. Return True if this call created it."""
        check_object(key, body)
        if key in self._objects:
            return False
        self._objects[key] = bytes(body)
        self._tell(key)
        return True

    async def read(self, key: str) -> bytes | None:
        """Return an object's contents, or None if it does not exist."""
        return self._objects.get(key)

    async def list(self, prefix: str) -> builtins.list[str]:
        """Return the keys that start with `prefix`, sorted."""
        return sorted(key for key in self._objects if key.startswith(prefix))

    async def delete(self, keys: Iterable[str]) -> None:
        """Delete objects, ignoring those that do not exist."""
        for key in keys:
            if self._objects.pop(key, None) is not None:
                self._tell(key)

    def watch(self, prefix: str) -> asyncio.Event:
        """Return an event that is set at each change under `prefix`."""
        event = asyncio.Event()
        self._watching[event] = prefix
        return event

    def _tell(self, key: str) -> None:
        for event, prefix in list(self._watching.items()):
            if key.startswith(prefix):
                event.set()
