"""The workers and store clients that the schedules of all pipelines share."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from weakref import WeakValueDictionary

from conveyor_control.store.base import ControlStore
from conveyor_control.store.urls import open_store

REQUESTS_MAX = 16


@dataclass
class SharedStore:
    """The leader's client for one location, and the limit on its concurrent requests."""

    store: ControlStore
    requests: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(REQUESTS_MAX))


class Resources:
    """Bounds the processes and connections that checkpoints use."""

    def __init__(self, concurrency: int) -> None:
        self.workers = asyncio.Semaphore(concurrency)
        self._stores: WeakValueDictionary[str, SharedStore] = WeakValueDictionary()
        self._opening = asyncio.Lock()

    async def store(self, location: str) -> SharedStore:
        """Return the client for a location. Raises like `open_store`."""
        async with self._opening:
            shared = self._stores.get(location)
            if shared is None:  # Loading the AWS configuration blocks.
                shared = SharedStore(await asyncio.to_thread(open_store, location))
                self._stores[location] = shared
            return shared
