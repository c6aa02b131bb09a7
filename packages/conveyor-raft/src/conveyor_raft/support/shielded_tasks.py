"""Tasks that `asyncio.run` must not cancel, because a node needs them to shut down.

When user code raises an exception, or on Ctrl-C, `asyncio.run` cancels all remaining tasks at once,
and the node then closes its port and storage. gRPC cannot stop a server whose accepting tasks were
canceled: `stop` raises, and the next call writes to freed memory and causes a segmentation fault.

Code that shields a task must end it, or know that it ends soon.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

_ACCEPTING = "AioServer."
"""The name prefix of the coroutines in which a gRPC server accepts calls until `stop`."""


async def run_to_the_end(work: Coroutine[Any, Any, None]) -> None:
    """Run a coroutine to completion, even if the caller is canceled repeatedly."""
    task = asyncio.get_running_loop().create_task(work)
    _spare(task)
    while not task.done():
        with suppress(asyncio.CancelledError):
            await asyncio.wait([task])
    task.result()


def spare_grpc_servers() -> None:
    """Shield the accepting tasks of gRPC servers that start on the running loop."""
    loop = asyncio.get_running_loop()
    factory = loop.get_task_factory()
    if not isinstance(factory, _ShieldingTaskFactory):
        loop.set_task_factory(_ShieldingTaskFactory(factory))


class _ShieldingTaskFactory:
    """Wraps the loop's task factory and shields gRPC's accepting tasks.

    gRPC creates a new task for each call, so the factory is the only place that sees them all.
    """

    def __init__(self, before: Callable[..., asyncio.Future[Any]] | None) -> None:
        self._make = before or _make_task

    def __call__(
        self, loop: asyncio.AbstractEventLoop, work: Any, **options: Any
    ) -> asyncio.Future[Any]:
        """Create a task for a coroutine."""
        task = self._make(loop, work, **options)
        if getattr(work, "__qualname__", "").startswith(_ACCEPTING):
            _spare(task)
        return task


def _make_task(loop: asyncio.AbstractEventLoop, work: Any, **options: Any) -> asyncio.Task[Any]:
    return asyncio.Task(work, loop=loop, **options)


def _spare(task: Any) -> None:
    """Hide a task from `asyncio.all_tasks`. Despite its name, this function is documented."""
    asyncio.tasks._unregister_task(task)
