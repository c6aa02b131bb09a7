"""Who cancels a task that runs user code: we, or that code itself.

A client library that loses its connection cancels what waits for it, which is a failure of a
record. A sidecar that gives a call up has its task cancelled, which is the end of it. The count of
cancellations that a task has does not tell the two apart for long: `TaskGroup` of Python 3.11
leaves it raised when a task in it fails, and so do libraries that cancel for a time-out. So an
answer has a task of its own, and what counts is whether the one that waits for it was cancelled.

Where we make the task of a call (`start_call`), that is the answer's own, since a second one costs
two turns of the event loop. It is ended by `give_up`, or with all calls of its owner.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar
from weakref import WeakKeyDictionary, WeakSet

T = TypeVar("T")

_waiting: WeakKeyDictionary[asyncio.Task[Any], asyncio.Task[Any]] = WeakKeyDictionary()
"""For each task that has an answer to give the one that waits for it."""
_given_up: WeakSet[asyncio.Task[Any]] = WeakSet()


def start_call(
    serving: Coroutine[Any, Any, None],
    name: str,
    owner: asyncio.Task[Any],
    group: asyncio.TaskGroup | None = None,
) -> asyncio.Task[None]:
    """Return the task of one call, in which user code may run.

    Args:
        serving: What it runs.
        name: For whoever lists tasks.
        owner: Runs no user code, and is cancelled only when all its calls are to end: as by a
            program that cancels every task before it exits.
        group: One that `owner` has entered, and which the task is to belong to. A group cancels
            its tasks only together with that one.
    """
    task = (group or asyncio).create_task(serving, name=name)
    _waiting[task] = owner
    return task


def give_up(task: asyncio.Task[None]) -> None:
    """End a call that `start_call` has begun: nobody waits for its answer."""
    _given_up.add(task)
    task.cancel()


async def attend(answer: Coroutine[Any, Any, T]) -> T:
    """Return what `answer` returns; when this is cancelled, so is that."""
    waiting = asyncio.current_task()
    assert waiting is not None
    if waiting in _waiting:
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
    return 0 if task is None else _waiting.get(task, task).cancelling() + (task in _given_up)
