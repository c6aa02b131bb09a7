"""Who cancels a task that runs user code: we, or that code itself.

A client library that loses its connection cancels what waits for it, which is a failure of a
record. A sidecar that gives a call up has its task cancelled, which is the end of it. The count of
cancellations that a task has does not tell the two apart for long: `TaskGroup` of Python 3.11
leaves it raised when a task in it fails, and so do libraries that cancel for a time-out. So an
answer has a task of its own. Where we make the task of a call, it knows whether it was given up
(`CallTask`); where gRPC does, what counts is whether the one that waits for the answer was
cancelled (`attend`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

T = TypeVar("T")

_waiting: WeakKeyDictionary[asyncio.Task[Any], asyncio.Task[Any]] = WeakKeyDictionary()
"""For each task that has an answer to give the one that waits for it."""


class CallTask(asyncio.Task[None]):
    """The task of one call. Whoever owns it ends it by `give_up`; `cancel` is left to user code.

    Args:
        serving: What it runs.
        name: For whoever lists tasks.
        owner: A task that runs no user code, and is cancelled only when all calls are to end: as
            by a program that cancels every task before it exits.
    """

    def __init__(
        self, serving: Coroutine[Any, Any, None], name: str, owner: asyncio.Task[Any]
    ) -> None:
        super().__init__(serving, loop=owner.get_loop(), name=name)
        self._owner = owner
        self._given_up = False

    @property
    def is_unwanted(self) -> bool:
        """Whether nobody waits for its answer any more."""
        return self._given_up or self._owner.cancelling() > 0

    def give_up(self) -> None:
        """End the call."""
        self._given_up = True
        self.cancel()


async def attend(answer: Coroutine[Any, Any, T]) -> T:
    """Return what `answer` returns; when this is cancelled, so is that."""
    waiting = asyncio.current_task()
    assert waiting is not None
    if isinstance(waiting, CallTask):
        return await answer
    task = asyncio.create_task(answer)
    _waiting[task] = waiting
    return await task


def cancellations() -> int:
    """Return how often the running task was told to end; in a thread there is none."""
    try:
        task = asyncio.current_task()
    except RuntimeError:
        return 0
    if isinstance(task, CallTask):
        return int(task.is_unwanted)
    return 0 if task is None else _waiting.get(task, task).cancelling()
