"""A poller that all viewers of a page share.

There is no background task. The first waiting viewer polls, and the others reuse its result.
Nothing is polled without viewers, and ten viewers cost no more than one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping

INTERVAL_S = 2.0
"""The minimum interval between polls."""
INTERVAL_MAX_S = 10.0
ITEMS_PER_S = 150
"""Every this many items add a second to the interval, which limits the load on the routers."""

Items = Mapping[str, bytes]
"""A page's items as JSON, by stable name."""


class SharedPoller:
    """The latest items of one page. The owner maintains the `viewers` count.

    Args:
        fetch: Fetches the items.
        closing: Set when the router stops, which ends all waits.
    """

    def __init__(self, fetch: Callable[[], Awaitable[Items]], closing: asyncio.Event) -> None:
        self.viewers = 0
        self._fetch = fetch
        self._closing = closing
        self._turn = asyncio.Lock()
        self._number = 0
        self._taken_s = 0.0
        self._items: Items = {}

    async def after(self, number: int) -> tuple[int, Items]:
        """Return the number and items of a poll newer than `number`. Pass 0 at first."""
        if self._number > number:
            return self._number, self._items
        async with self._turn:
            if self._number == number and not self._closing.is_set():
                await self._pause()
                self._items = await self._fetch()
                self._taken_s = asyncio.get_running_loop().time()
                self._number += 1
        return self._number, self._items

    async def _pause(self) -> None:
        interval_s = min(INTERVAL_MAX_S, INTERVAL_S + len(self._items) / ITEMS_PER_S)
        due_s = self._taken_s + interval_s - asyncio.get_running_loop().time()
        if self._number and due_s > 0:
            try:
                async with asyncio.timeout(due_s):
                    await self._closing.wait()
            except TimeoutError:
                pass  # The interval has elapsed.
