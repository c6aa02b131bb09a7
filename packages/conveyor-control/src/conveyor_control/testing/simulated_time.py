"""A deterministic event loop that simulates hours of run time in seconds.

Production code runs on it unchanged, with stores and links that have random delays. When all tasks
are idle, time jumps to the next timer. Nothing depends on the machine, so a seed always reproduces
its failure.
"""

from __future__ import annotations

import asyncio
import random
import selectors
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

T = TypeVar("T")


class Standstill(Exception):  # noqa: N818 - what has happened
    """Deadlock: all tasks are waiting and no timer is pending."""


class _JumpingSelector(selectors.DefaultSelector):
    """A selector that advances time instead of blocking."""

    jump: Callable[[float], None]

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Return the ready events, or advance time by `timeout` seconds."""
        ready = super().select(0)
        if ready or timeout == 0:
            return ready
        if timeout is None:
            raise Standstill
        self.jump(timeout)
        return []


class SimulatedLoop(asyncio.SelectorEventLoop):
    """An event loop with simulated time, which starts at 1,000 s."""

    def __init__(self) -> None:
        selector = _JumpingSelector()
        selector.jump = self._jump
        self._now = 1_000.0
        super().__init__(selector)

    def time(self) -> float:
        """Return the simulated time."""
        return self._now

    def _jump(self, seconds: float) -> None:
        self._now += seconds


def run_simulated(
    main: Callable[[random.Random], Coroutine[Any, Any, T]], seed: int, *, hours: float = 24.0
) -> T:
    """Run `main(chance)` in simulated time. `chance` is the only random source.

    Raises:
        Standstill: No task can make progress.
        TimeoutError: The run exceeded its limit of simulated hours.
    """
    loop = SimulatedLoop()
    try:
        task = loop.create_task(main(random.Random(seed)))
        return loop.run_until_complete(asyncio.wait_for(task, hours * 3_600))
    finally:
        for task_left in asyncio.all_tasks(loop):
            task_left.cancel()
        loop.run_until_complete(asyncio.sleep(0))
        loop.run_until_complete(loop.shutdown_asyncgens())
        loop.close()


class LoopClock:
    """The `Clock` of a simulated machine, whose wall clock is offset by `skew_ms`."""

    def __init__(self, *, skew_ms: int = 0) -> None:
        self.skew_ms = skew_ms

    def elapsed(self) -> float:
        """Return the loop's time."""
        return asyncio.get_running_loop().time()

    def wall_ms(self) -> int:
        """Return this machine's wall-clock time."""
        return int(self.elapsed() * 1_000) + self.skew_ms
