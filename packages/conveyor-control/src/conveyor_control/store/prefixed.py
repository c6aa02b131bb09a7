"""A view of the objects under one prefix of a store."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence

from conveyor_control.store.base import ControlStore


class PrefixedStore:
    """A `ControlStore` whose keys are stored in another one, after `prefix`."""

    def __init__(self, store: ControlStore, prefix: str) -> None:
        self._store = store
        self._prefix = prefix

    async def create(self, key: str, body: bytes) -> bool:
        """Create an object if it is absent. Return True if this call created it."""
        return await self._store.create(self._prefix + key, body)

    async def read(self, key: str) -> bytes | None:
        """Return an object's contents, or None if it does not exist."""
        return await self._store.read(self._prefix + key)

    async def list(self, prefix: str) -> Sequence[str]:
        """Return the keys that start with `prefix`, sorted."""
        keys = await self._store.list(self._prefix + prefix)
        return [key.removeprefix(self._prefix) for key in keys]

    async def delete(self, keys: Iterable[str]) -> None:
        """Delete objects, ignoring those that do not exist."""
        await self._store.delete(self._prefix + key for key in keys)

    def watch(self, prefix: str) -> asyncio.Event | None:
        """Return an event that is set at each change under `prefix`, if the store has one."""
        return self._store.watch(self._prefix + prefix)
