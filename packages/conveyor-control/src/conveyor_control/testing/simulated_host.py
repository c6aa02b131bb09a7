"""`SimulatedHost`: a simulated process that can crash, freeze and use a slow store.

A dead process has no further external effects: its calls never return, and writes made while its
tasks are cancelled are discarded. A frozen process resumes without noticing that time has passed,
as after SIGSTOP.
"""

from __future__ import annotations

import asyncio
import builtins
import random
from collections.abc import Coroutine, Iterable, Sequence
from typing import Any, TypeVar

from conveyor_control.errors import StoreUnavailable, UnknownOutcome
from conveyor_control.store.base import ControlStore

T = TypeVar("T")


class SimulatedHost:
    """A simulated process, and the `ControlStore` through which it reaches the store."""

    def __init__(
        self,
        store: ControlStore,
        chance: random.Random,
        *,
        delay: float = 0.02,
        failures: float = 0.0,
        late: float = 0.0,
    ) -> None:
        """Access `store` with random delays on the order of `delay` seconds.

        `failures` is the fraction of calls that fail, half of them after taking effect. If `late`
        is set, a write may take effect up to that many seconds after it failed.
        """
        self._store = store
        self._chance = chance
        self.delay = delay
        self.failures = failures
        self.late = late
        self.dead = False
        self._running = asyncio.Event()
        self._running.set()
        self._tasks: set[asyncio.Task[Any]] = set()

    def spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Start a task in this process. In a dead process it is cancelled immediately."""
        task = asyncio.get_running_loop().create_task(work)
        if self.dead:
            task.cancel()
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def kill(self) -> None:
        """Kill the process, like `kill -9`."""
        self.dead = True
        self._running.clear()
        for task in self._tasks:
            task.cancel()

    def freeze(self) -> None:
        """Suspend the process."""
        self._running.clear()

    def thaw(self) -> None:
        """Resume the process."""
        if not self.dead:
            self._running.set()

    @property
    def running(self) -> bool:
        """Whether it is neither dead nor frozen."""
        return self._running.is_set()

    async def step(self) -> None:
        """Wait for the simulated duration of one external call."""
        await self._running.wait()
        await asyncio.sleep(self.delay * self._chance.expovariate(1.0))
        await self._running.wait()

    # ------------------------------------------------------------------ as a store

    async def create(self, key: str, body: bytes) -> bool:
        """Create an object unless it exists. The write may take effect after a failure."""
        await self.step()
        unlucky = self._chance.random()
        if unlucky < self.failures / 2:
            raise StoreUnavailable("simulated: refused")
        if self.late and unlucky < self.failures:
            asyncio.get_running_loop().create_task(self._create_late(key, body))
            raise UnknownOutcome("simulated: nobody knows what became of it")
        created = await self._store.create(key, body)
        await self.step()
        if unlucky < self.failures:
            raise UnknownOutcome("simulated: the answer was lost")
        return created

    async def read(self, key: str) -> bytes | None:
        """Return an object, or None."""
        await self._look()
        body = await self._store.read(key)
        await self.step()
        return body

    async def list(self, prefix: str) -> Sequence[str]:
        """Return the keys that begin with `prefix`."""
        await self._look()
        keys = await self._store.list(prefix)
        await self.step()
        return keys

    async def delete(self, keys: Iterable[str]) -> None:
        """Remove objects."""
        names: builtins.list[str] = list(keys)
        await self._look()
        await self._store.delete(names)

    def watch(self, prefix: str) -> asyncio.Event | None:
        """Return the store's event."""
        return self._store.watch(prefix)

    async def _create_late(self, key: str, body: bytes) -> None:
        """Complete a write in flight, even if its sender has died."""
        await asyncio.sleep(self.late * self._chance.random())
        await self._store.create(key, body)

    async def _look(self) -> None:
        await self.step()
        if self._chance.random() < self.failures:
            raise StoreUnavailable("simulated: no answer")


async def settle(tasks: Iterable[asyncio.Task[Any]]) -> None:
    """Wait for all tasks and raise any error, except those of killed processes."""
    for outcome in await asyncio.gather(*tasks, return_exceptions=True):
        if isinstance(outcome, Exception):
            raise outcome
