"""The event loop of an async handler that has a database.

A transaction blocks: for its lock, for reads, for the disk. On the loop of the process that would
hold up all other services. So such a handler runs in a thread like a plain one, on a loop of its
own. It is the same loop for each call, since clients of libraries belong to the one that they were
first used on, and it turns only while a call is handled.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Coroutine
from typing import Any, TypeVar

T = TypeVar("T")


class HandlerLoop:
    """See the module. Any thread may run it, but one at a time."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Return what a coroutine returns."""
        if self._loop is None:
            self._loop = asyncio.new_event_loop()
            weakref.finalize(self, _close, self._loop)
        return self._loop.run_until_complete(coroutine)


def _close(loop: asyncio.AbstractEventLoop) -> None:
    if not loop.is_running():  # a handler that hangs does not keep its process from ending
        loop.close()
