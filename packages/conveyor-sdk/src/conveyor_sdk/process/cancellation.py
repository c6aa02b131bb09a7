"""Distinguishes our cancellation of a task from a cancellation by the user code in it.

A client library that loses its connection cancels its waiters, which is a failure of a record. A
sidecar that cancels a call has its task cancelled, which must end the task. A task's cancellation
count cannot tell these apart for long: Python 3.11's `TaskGroup` leaves it raised when a member
fails, and so do libraries that cancel on a timeout. User code therefore runs in its own task, and
what counts is whether the task that waits for it was cancelled.

A task from `start_call` runs the user code directly, because a second task would cost two loop
iterations. It is cancelled by `give_up`, or together with all calls of its owner.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar
from weakref import WeakKeyDictionary, WeakSet

T = TypeVar("T")

_waiting: WeakKeyDictionary[asyncio.Task[Any], asyncio.Task[Any]] = WeakKeyDictionary()
"""For each task that runs user code, the task whose cancellation counts as ours."""
_given_up: WeakSet[asyncio.Task[Any]] = WeakSet()


def start_call(
    serving: Coroutine[Any, Any, None],
    name: str,
    owner: asyncio.Task[Any],
    group: asyncio.TaskGroup | None = None,
) -> asyncio.Task[None]:
    """Start the task of one call, in which user code may run.

    Args:
        serving: The coroutine to run.
        name: The task's name, for debugging.
        owner: A task that runs no user code and is cancelled only when all its calls must end, for
            example by a program that cancels every task before it exits.
        group: A task group that `owner` has entered, to which the task should belong. The group
            cancels its tasks only together with `owner`.
    """
    task = (group or asyncio).create_task(serving, name=name)
    _waiting[task] = owner
    return task


def give_up(task: asyncio.Task[None]) -> None:
    """Cancel a call that `start_call` has started."""
    _given_up.add(task)
    task.cancel()


async def attend(answer: Coroutine[Any, Any, T]) -> T:
    """Await `answer` in its own task, propagating cancellation to it."""
    waiting = asyncio.current_task()
    assert waiting is not None
    if waiting in _waiting:
        return await answer
    task = asyncio.create_task(answer)
    _waiting[task] = waiting
    return await task


def cancellations() -> int:
    """Return how often we have cancelled the running task, or 0 outside an event loop."""
    try:
        task = asyncio.current_task()
    except RuntimeError:
        return 0
    return 0 if task is None else _waiting.get(task, task).cancelling() + (task in _given_up)
