"""The private event loop of an async handler that has a database.

A transaction blocks on locks, reads and the disk, which on the process's loop would stall all other
services. Such a handler therefore runs in a thread, on its own loop. Every call uses the same loop,
because client libraries bind to the loop on which they are first used. The loop runs only during a
call.

Tasks that a handler starts are cancelled when it ends. A surviving task, such as the rest of a
failed `gather`, could otherwise write into the next attempt's transaction. A client that needs a
background task must therefore be opened and closed within the handler.
"""

from __future__ import annotations

import asyncio
import inspect
import weakref
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import aclosing
from typing import Any, TypeVar

T = TypeVar("T")


class HandlerLoop:
    """An event loop that any thread may run, but only one at a time."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine to completion and return its result."""
        if self._loop is None:
            self._loop = asyncio.new_event_loop()
            weakref.finalize(self, _close, self._loop)
        return self._loop.run_until_complete(coroutine)


def leaving_no_tasks(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap an async function or generator so that its tasks are cancelled when it ends."""

    async def awaited(value: object, **given: object) -> object:
        before = asyncio.all_tasks()
        try:
            return await function(value, **given)
        finally:
            await _cancel_all_but(before)

    async def iterated(value: object, **given: object) -> AsyncIterator[object]:
        before = asyncio.all_tasks()
        try:
            async with aclosing(function(value, **given)) as results:
                async for result in results:
                    yield result
        finally:
            await _cancel_all_but(before)

    return iterated if inspect.isasyncgenfunction(function) else awaited


async def _cancel_all_but(before: set[asyncio.Task[Any]]) -> None:
    while left := asyncio.all_tasks() - before:
        for task in left:
            task.cancel()
        await asyncio.wait(left)


def _close(loop: asyncio.AbstractEventLoop) -> None:
    if not loop.is_running():  # A stuck handler must not prevent the process from exiting.
        loop.close()
