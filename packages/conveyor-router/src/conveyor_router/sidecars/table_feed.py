"""Wakes a router's table streams when they have something to send.

One task keeps the `TableBook` up to date. It first wakes the streams of the affected sidecars, a
few at a time. Soon after the last change it wakes the others, so that every sidecar learns the
router's revision.

A burst of registrations would change every table once per registration, so changes are debounced,
for longer if there are more sidecars. After each round the task also pauses for as long as the
round took, to leave time for other work.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import islice

from conveyor_raft.router import RouterState
from conveyor_router.monotonic_value import MonotonicValue
from conveyor_router.sidecars.table_book import TableBook

QUIET_PER_SIDECAR_S, QUIET_MAX_S = 0.00005, 0.05
"""Changes that are closer together than this are published together."""
GATHERED_PER_SIDECAR_S, GATHERED_MAX_S = 0.002, 2.0
"""The maximum time that a change waits for the debounce."""
_QUIET_CHECKS = 5
"""The number of checks per quiet period. One is not enough, because a busy event loop is late."""
REST_MAX_S = 0.5
CALM_S = 0.25
"""The delay after the last change before streams that need only the new revision are woken."""
TOLD_EACH_S, TOLD_WITHIN_S = 0.1, 1.0
"""Those streams are woken in groups at this interval, and all within this time."""
SLICE_S = 0.005
"""How long to work before yielding to the event loop."""
_WOKEN_AT_ONCE = 16


class Listener:
    """The wakeup signal of one table stream.

    Attributes:
        always: Whether to wake it on every change to any table.
        told: The last revision sent to its sidecar.
    """

    def __init__(self, *, always: bool) -> None:
        self.always = always
        self.told = -1
        self._event = asyncio.Event()

    def wake(self) -> None:
        """Signal that there is something to send."""
        self._event.set()

    async def wait(self, timeout_s: float) -> bool:
        """Return True once woken since the previous call, or False on a timeout."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._event.wait()
        except TimeoutError:
            return False
        self._event.clear()
        return True


class TableFeed:
    """The tables of one router and their listeners. Start it with `run`."""

    def __init__(self) -> None:
        self.book = TableBook()
        self.revision = MonotonicValue()
        self._newest = 0
        self._news = asyncio.Event()
        self._listeners: dict[str, dict[Listener, None]] = {}
        self._order: dict[Listener, None] = {}

    def note(self, table_revision: int) -> None:
        """Signal that the state has reached this table revision."""
        if table_revision > self._newest:
            self._newest = table_revision
            self._news.set()

    def close(self) -> None:
        """Close the feed and wake all streams."""
        self.revision.close()
        self._news.set()
        for listener in self._order:
            listener.wake()

    @contextmanager
    def listener(self, sidecar_id: str, *, always: bool) -> Iterator[Listener]:
        """Register a listener for a sidecar, for the duration of the context."""
        listener = Listener(always=always)
        mine = self._listeners.setdefault(sidecar_id, {})
        mine[listener] = self._order[listener] = None
        try:
            yield listener
        finally:
            del mine[listener], self._order[listener]
            if not mine and self._listeners.get(sidecar_id) is mine:
                del self._listeners[sidecar_id]

    def told(self, listener: Listener, revision: int) -> None:
        """Record that a stream has sent this revision."""
        listener.told = revision
        self._order[listener] = self._order.pop(listener)

    async def run(self, state: Callable[[], Awaitable[RouterState]]) -> None:
        """Follow the state until closed."""
        loop = asyncio.get_running_loop()
        while not self.revision.closed:
            if self._news.is_set():
                await self._gather()
                begun_s = loop.time()
                self._news.clear()
                await self._publish(state)
                await asyncio.sleep(min(loop.time() - begun_s, REST_MAX_S))
            pause_s = CALM_S
            while not await self._has_news(pause_s) and await self._tell_some():
                pause_s = TOLD_EACH_S
            await self._news.wait()

    async def _has_news(self, timeout_s: float) -> bool:
        """Return True once something has changed, or False on a timeout."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._news.wait()
        return self._news.is_set()

    async def _gather(self) -> None:
        """Wait for a quiet period, up to a maximum delay."""
        loop, sidecars = asyncio.get_running_loop(), len(self._order)
        look_s = min(sidecars * QUIET_PER_SIDECAR_S, QUIET_MAX_S) / _QUIET_CHECKS
        until_s = loop.time() + min(sidecars * GATHERED_PER_SIDECAR_S, GATHERED_MAX_S)
        newest, quiet = self._newest, 0
        while quiet < _QUIET_CHECKS and loop.time() < until_s:
            await asyncio.sleep(look_s)
            quiet = quiet + 1 if newest == self._newest else 0
            newest = self._newest

    async def _publish(self, state: Callable[[], Awaitable[RouterState]]) -> None:
        loop = asyncio.get_running_loop()
        concerned: set[str] = set()
        slice_ends_s = loop.time() + SLICE_S
        for _ in self.book.catch_up(await state(), concerned):
            if loop.time() >= slice_ends_s:
                await asyncio.sleep(0)
                slice_ends_s = loop.time() + SLICE_S
        self.revision.raise_to(self.book.revision)
        await self._wake(
            listener
            for sidecar_id in concerned
            for listener in tuple(self._listeners.get(sidecar_id, ()))
        )
        await self._wake([one for one in self._order if one.always])

    async def _tell_some(self) -> bool:
        """Wake some of the streams whose revision is behind, and return whether there were any."""
        share = 1 + int(len(self._order) * TOLD_EACH_S / TOLD_WITHIN_S)
        behind = [one for one in islice(self._order, share) if one.told < self.revision.value]
        for listener in behind:  # A stalled stream must not block the others.
            self._order[listener] = self._order.pop(listener)
        await self._wake(behind)
        return bool(behind)

    @staticmethod
    async def _wake(listeners: Iterable[Listener]) -> None:
        for number, listener in enumerate(listeners, start=1):
            listener.wake()
            if number % _WOKEN_AT_ONCE == 0:
                await asyncio.sleep(0)
