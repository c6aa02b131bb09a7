"""The event loop of an async handler that has a database.

A transaction blocks: for its lock, for reads, for the disk. On the loop of the process that would
hold up all other services. So such a handler runs in a thread like a plain one, on a loop of its
own. It is the same loop for each call, since clients of libraries belong to the one that they were
first used on, and it turns only while a call is handled.

Tasks that a handler has started end with it. One that lived on, as the others of a `gather` do when
one has failed, would write into the transaction of the next attempt. So a client that needs a task
in the background is opened and closed within the handler.
"""

from __future__ import annotations

import asyncio
import inspect
import weakref
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import aclosing, asynccontextmanager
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


def leaving_no_tasks(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return an async function or generator as one whose tasks are cancelled at its end."""

    async def awaited(value: object, **given: object) -> object:
        async with _own_tasks():
            return await function(value, **given)

    async def iterated(value: object, **given: object) -> AsyncIterator[object]:
        async with _own_tasks(), aclosing(function(value, **given)) as results:
            async for result in results:
                yield result

    return iterated if inspect.isasyncgenfunction(function) else awaited


@asynccontextmanager
async def _own_tasks() -> AsyncIterator[None]:
    before = asyncio.all_tasks()
    try:
        yield
    finally:
        while left := asyncio.all_tasks() - before:
            for task in left:
                task.cancel()
            await asyncio.wait(left)


def _close(loop: asyncio.AbstractEventLoop) -> None:
    if not loop.is_running():  # a handler that hangs does not keep its process from ending
        loop.close()
