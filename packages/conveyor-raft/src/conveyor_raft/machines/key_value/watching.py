"""Watches on the keys of one node, which report changes in the order of the log.

A watcher starts with the existing keys, so there is no gap between reading and watching. If a key
changes again before the watcher has read it, only the latest value is kept. The number of unread
changes is bounded (the initial keys do not count), and a watcher that exceeds the bound gets
`KeyValueWatchOverrun` instead of silently missing changes. Restoring a snapshot reports every key
that differs. Watchers are held by weak reference.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import NamedTuple
from weakref import WeakSet

from conveyor_raft.errors import RaftError
from conveyor_raft.machines.key_value.keys import within

PENDING_MAX = 10_000
"""The maximum number of keys with unread changes per watcher."""


class KeyValueChange(NamedTuple):
    """A key and its new value, which is None if the key was deleted."""

    key: str
    value: bytes | None


class KeyValueWatchOverrun(RaftError):  # noqa: N818 - named like `errors`
    """The watcher fell too far behind and missed changes. Start a new watch."""


class KeyValueWatcher:
    """An async iterator of `KeyValueChange` that ends when the node stops."""

    def __init__(self, start: str, end: str | None, present: Iterable[tuple[str, bytes]]) -> None:
        self.start = start
        self.end = end
        self._present = dict(present)
        self._pending: dict[str, bytes | None] = {}
        self._wake = asyncio.Event()
        self._overrun = False
        self._ended = False

    def __aiter__(self) -> KeyValueWatcher:
        return self

    async def __anext__(self) -> KeyValueChange:
        """Return the oldest unread change.

        Raises:
            KeyValueWatchOverrun: More than `PENDING_MAX` keys had unread changes.
        """
        while not (self._present or self._pending):
            if self._overrun:
                raise KeyValueWatchOverrun(
                    f"more than {PENDING_MAX} keys changed before they were read; start a new watch"
                )
            if self._ended:
                raise StopAsyncIteration
            self._wake.clear()
            await self._wake.wait()
        waiting = self._present or self._pending
        key = next(iter(waiting))
        return KeyValueChange(key, waiting.pop(key))

    def notify(self, key: str, value: bytes | None) -> None:
        """Record a change if the key is in the watched range."""
        if not within(key, self.start, self.end) or self._overrun:
            return
        if len(self._pending) >= PENDING_MAX and key not in self._pending:
            self._present.clear()
            self._pending.clear()
            self._overrun = True
        else:
            self._present.pop(key, None)
            self._pending.pop(key, None)  # Move the key to the end of the queue.
            self._pending[key] = value
        self._wake.set()

    def finish(self) -> None:
        """End the iteration after the remaining changes."""
        self._ended = True
        self._wake.set()


class KeyValueSignal(asyncio.Event):
    """An event that is set when a key in a range changes or the node stops.

    It queues no changes, so it suits consumers that read the state themselves.
    """

    def __init__(self, start: str, end: str | None) -> None:
        super().__init__()
        self.start = start
        self.end = end

    def notify(self, key: str, value: bytes | None) -> None:
        """Set the event if the key is in the range."""
        if within(key, self.start, self.end):
            self.set()

    def finish(self) -> None:
        """Set the event because the node has stopped."""
        self.set()


class KeyValueWatchers:
    """All watchers of one state machine."""

    def __init__(self) -> None:
        self._all: WeakSet[KeyValueWatcher | KeyValueSignal] = WeakSet()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._ended = False

    def add(self, watcher: KeyValueWatcher | KeyValueSignal) -> None:
        """Register a watcher."""
        self._loop = asyncio.get_running_loop()
        self._all.add(watcher)
        if self._ended:
            watcher.finish()

    def notify(self, key: str, value: bytes | None) -> None:
        """Notify all watchers of a change."""
        if self._all:
            for watcher in list(self._all):
                watcher.notify(key, value)

    def replaced(self, before: Mapping[str, bytes], after: Mapping[str, bytes]) -> None:
        """Schedule notifications for all keys that differ. Safe to call from any thread."""
        if self._loop is not None:
            with suppress(RuntimeError):  # The loop is closed, so no watcher is waiting.
                self._loop.call_soon_threadsafe(self._compare, before, after)

    def _compare(self, before: Mapping[str, bytes], after: Mapping[str, bytes]) -> None:
        for key in before:
            if key not in after:
                self.notify(key, None)
        for key, value in after.items():
            if before.get(key) != value:
                self.notify(key, value)

    def finish(self) -> None:
        """End all watchers."""
        self._ended = True
        for watcher in list(self._all):
            watcher.finish()
