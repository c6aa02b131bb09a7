"""Tasks that `asyncio.run` does not cancel, because a node needs them for its own end.

What for: when the user's code raises, or on Ctrl-C, `asyncio.run` cancels every task that is left,
all at once, and a node then closes its port and its disk. gRPC cannot stop a server whose accepting
tasks were cancelled: `stop` raises, and the next call is written into memory that was freed with
them, which ends the process with a segmentation fault.

Rule kept: whoever spares a task ends it, or knows that it ends soon by itself.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

_ACCEPTING = "AioServer."
"""So begin the names of the coroutines in which a gRPC server accepts calls; `stop` ends them."""


async def run_to_the_end(work: Coroutine[Any, Any, None]) -> None:
    """Wait until the work is done, however often the caller is cancelled meanwhile."""
    task = asyncio.get_running_loop().create_task(work)
    _spare(task)
    while not task.done():
        with suppress(asyncio.CancelledError):
            await asyncio.wait([task])
    task.result()


def spare_grpc_servers() -> None:
    """Have the gRPC servers that start on the running loop accept calls until they are stopped."""
    loop = asyncio.get_running_loop()
    factory = loop.get_task_factory()
    if not isinstance(factory, _ShieldingTaskFactory):
        loop.set_task_factory(_ShieldingTaskFactory(factory))


class _ShieldingTaskFactory:
    """Makes tasks as the loop made them before, and spares those that accept calls.

    gRPC makes a new one for each call, so there is no other moment at which to find them all.
    """

    def __init__(self, before: Callable[..., asyncio.Future[Any]] | None) -> None:
        self._make = before or _make_task

    def __call__(
        self, loop: asyncio.AbstractEventLoop, work: Any, **options: Any
    ) -> asyncio.Future[Any]:
        """Return the task of a coroutine."""
        task = self._make(loop, work, **options)
        if getattr(work, "__qualname__", "").startswith(_ACCEPTING):
            _spare(task)
        return task


def _make_task(loop: asyncio.AbstractEventLoop, work: Any, **options: Any) -> asyncio.Task[Any]:
    return asyncio.Task(work, loop=loop, **options)


def _spare(task: Any) -> None:
    """Take a task off the list that `asyncio.all_tasks` returns; its name is a documented one."""
    asyncio.tasks._unregister_task(task)
