"""Level-triggered notifications of leadership changes and applied entries.

A watcher stores only the latest value of each kind, so a slow consumer costs the node no memory.
Its first events are the values at the time of `watch`, which leaves no gap between reading and
watching. The node holds watchers by weak reference.
"""

from __future__ import annotations

import asyncio
from weakref import WeakSet

from conveyor_raft.errors import Busy
from conveyor_raft.status import Applied, LeadershipChanged, NodeEvent


class Watcher:
    """An async iterator of `NodeEvent` that ends when the node stops."""

    def __init__(self, leadership: LeadershipChanged, applied: Applied) -> None:
        self._leadership: LeadershipChanged | None = leadership
        self._applied: Applied | None = applied
        self._ended = False
        self._wake = asyncio.Event()

    def __aiter__(self) -> Watcher:
        return self

    async def __anext__(self) -> NodeEvent:
        """Return the latest leadership change if there is one, else the applied index."""
        while self._leadership is None and self._applied is None:
            if self._ended:
                raise StopAsyncIteration
            self._wake.clear()
            await self._wake.wait()
        event: NodeEvent | None
        if self._leadership is not None:
            event, self._leadership = self._leadership, None
        else:
            event, self._applied = self._applied, None
        assert event is not None
        return event

    def notify(self, event: NodeEvent | None) -> None:
        """Replace the pending event of the same kind. None ends the iteration."""
        match event:
            case LeadershipChanged():
                self._leadership = event
            case Applied():
                self._applied = event
            case None:
                self._ended = True
        self._wake.set()


class Watchers:
    """All watchers of a node."""

    def __init__(self, watchers_max: int) -> None:
        self._max = watchers_max
        self._all: WeakSet[Watcher] = WeakSet()
        self._ended = False

    def add(self, leadership: LeadershipChanged, applied: Applied) -> Watcher:
        """Return a new watcher that yields these values first."""
        if len(self._all) >= self._max:
            raise Busy(f"the node already has {self._max} watchers (RaftConfig.watchers_max)")
        watcher = Watcher(leadership, applied)
        if self._ended:
            watcher.notify(None)
        self._all.add(watcher)
        return watcher

    def notify(self, event: NodeEvent | None) -> None:
        """Notify all watchers. None ends them."""
        self._ended = self._ended or event is None
        if self._all:
            for watcher in list(self._all):
                watcher.notify(event)
