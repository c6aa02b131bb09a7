"""`LaggingLists`: a store with eventually consistent listings, like some object stores."""

from __future__ import annotations

import asyncio
import builtins
import random
from collections.abc import Iterable

from conveyor_control.store.base import ControlStore


class LaggingLists:
    """A store wrapper whose listings are stale by a random time of up to `lag` seconds."""

    def __init__(self, inner: ControlStore, chance: random.Random, lag: float) -> None:
        self._inner = inner
        self._chance = chance
        self._lag = lag
        # Creation and deletion times.
        self._lives: dict[str, builtins.list[tuple[float, float]]] = {}

    async def create(self, key: str, body: bytes) -> bool:
        """Create an object unless it exists."""
        created = await self._inner.create(key, body)
        if created:
            self._lives.setdefault(key, []).append((self._now(), float("inf")))
        return created

    async def read(self, key: str) -> bytes | None:
        """Return an object, or None. Reads are never stale."""
        return await self._inner.read(key)

    async def list(self, prefix: str) -> builtins.list[str]:
        """Return the keys that existed at a random recent time."""
        then = self._now() - self._lag * self._chance.random()
        return sorted(
            key
            for key, lives in self._lives.items()
            if key.startswith(prefix) and any(begin <= then < end for begin, end in lives)
        )

    async def delete(self, keys: Iterable[str]) -> None:
        """Remove objects."""
        names = builtins.list(keys)
        await self._inner.delete(names)
        for key in names:
            if self._lives.get(key) and self._lives[key][-1][1] > self._now():
                self._lives[key][-1] = (self._lives[key][-1][0], self._now())

    def watch(self, prefix: str) -> asyncio.Event | None:
        """Return the inner store's event."""
        return self._inner.watch(prefix)

    @staticmethod
    def _now() -> float:
        return asyncio.get_running_loop().time()
