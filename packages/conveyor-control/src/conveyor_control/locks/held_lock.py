"""A lock that was acquired, and is renewed in the background until it is released or lost."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from conveyor_control.errors import LockLost
from conveyor_control.locks.contender import Contender


class HeldLock:
    """One acquisition of a lock, or one term as the leader of an election.

    Attributes:
        name: The lock's name.
        token: The fencing token, which is higher than that of every earlier holder of this name.
    """

    def __init__(self, contender: Contender, token: int) -> None:
        self.name = contender.name
        self.token = token
        self._contender = contender
        self._pid = os.getpid()
        self._renewal = asyncio.create_task(contender.renew_until_lost(), name=f"lock {self.name}")
        self._release: asyncio.Task[None] | None = None

    def is_held(self) -> bool:
        """Return whether the lock is still held. This makes no call to the store."""
        renewing = self._release is None and not self._renewal.done()
        return renewing and self._contender.token() == self.token

    def check(self) -> None:
        """Raise `LockLost` unless the lock is still held."""
        if not self.is_held():
            reason = "it was released" if self._release else self._contender.problem
            raise LockLost(
                f"lock {self.name!r} is no longer held with token {self.token}: {reason}; stop the "
                "work that it protects"
            )

    async def wait_lost(self) -> None:
        """Wait until the lock is lost or released."""
        await asyncio.wait([self._renewal])

    async def release(self) -> None:
        """Release the lock. If the store fails, the lock expires. Calling this twice is safe."""
        if self._pid != os.getpid():
            return
        if self._release is None:
            self._renewal.cancel()
            self._release = asyncio.create_task(self._withdraw())
        await asyncio.shield(self._release)

    async def _withdraw(self) -> None:
        await self.wait_lost()
        await self._contender.withdraw()

    def _check_not_lost(self) -> None:
        if self._release is None:
            self.check()


@asynccontextmanager
async def guarding(lock: HeldLock) -> AsyncIterator[HeldLock]:
    """Cancel the block and raise `LockLost` if the lock is lost, and release it afterwards."""
    scope, inside = asyncio.timeout(None), True

    def interrupt(renewal: asyncio.Task[None]) -> None:
        if inside and not renewal.cancelled():
            scope.reschedule(0)

    try:
        async with scope:
            lock._renewal.add_done_callback(interrupt)
            yield lock
        lock._check_not_lost()
    except TimeoutError:
        if scope.expired():
            lock.check()
        raise
    finally:
        inside = False
        await lock.release()
