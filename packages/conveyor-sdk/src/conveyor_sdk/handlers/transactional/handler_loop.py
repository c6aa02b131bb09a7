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


class _WatchedLoop(asyncio.SelectorEventLoop):
    """A loop that lists its tasks only when they may have changed, because that is slow.

    A new task either schedules its first step or, if it starts eagerly, waits for a new future.
    """

    tasks: set[asyncio.Task[Any]] | None = None

    def call_soon(self, *arguments: Any, **options: Any) -> asyncio.Handle:  # type: ignore[override]
        self.tasks = None
        return super().call_soon(*arguments, **options)

    def create_task(self, *arguments: Any, **options: Any) -> asyncio.Task[Any]:
        self.tasks = None
        return super().create_task(*arguments, **options)

    def create_future(self) -> asyncio.Future[Any]:
        self.tasks = None
        return super().create_future()


def _all_tasks() -> set[asyncio.Task[Any]]:
    """Return the running loop's tasks. Some of them may have finished."""
    loop = asyncio.get_running_loop()
    if not isinstance(loop, _WatchedLoop):
        return asyncio.all_tasks()
    if loop.tasks is None:
        loop.tasks = asyncio.all_tasks()
    return loop.tasks


class HandlerLoop:
    """An event loop that any thread may run, but only one at a time."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine to completion and return its result."""
        if self._loop is None:
            self._loop = _WatchedLoop()
            weakref.finalize(self, _close, self._loop)
        return self._loop.run_until_complete(coroutine)


def leaving_no_tasks(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap an async function or generator so that its tasks are cancelled when it ends."""

    async def awaited(value: object, **given: object) -> object:
        before = _all_tasks()
        try:
            return await function(value, **given)
        finally:
            if _all_tasks() is not before:
                await _cancel_all_but(before)

    async def iterated(value: object, **given: object) -> AsyncIterator[object]:
        before = _all_tasks()
        try:
            async with aclosing(function(value, **given)) as results:
                async for result in results:
                    yield result
        finally:
            if _all_tasks() is not before:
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
