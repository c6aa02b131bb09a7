"""`Locks` and `Election`: any number of independent leases in one store."""

from __future__ import annotations

import asyncio
import logging
import os
import re
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import lru_cache
from typing import TypeVar

from conveyor_control.clock import SYSTEM_CLOCK, Clock
from conveyor_control.core.leader_lease import TTL_MAX_MS, LeaseObserver
from conveyor_control.errors import LeaseError, LockLost, LockTimeout
from conveyor_control.leadership.lease_manager import LeaderLeaseConfig
from conveyor_control.locks.contender import Contender, LockHolder
from conveyor_control.locks.held_lock import HeldLock, guarding
from conveyor_control.members import UNASSIGNED
from conveyor_control.store.base import ControlStore
from conveyor_control.store.prefixed import PrefixedStore
from conveyor_control.store.urls import open_store

T = TypeVar("T")

_log = logging.getLogger(__name__)

_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.:@=-]{0,199}")
_OWNER_LENGTH_MAX = 1024
_OBSERVERS_MAX = 4096
_TTL_MIN = 0.1


class Locks:
    """Named locks and elections with fencing tokens, for one event loop.

    ```python
    locks = Locks("s3://bucket/cluster")
    async with locks.lock("invoices") as lock:
        await register.write(lock.token, b"...")
    ```

    Args:
        store: Any store, or a URL for `open_store`. The objects are under `locks/NAME/`.
        ttl: How many seconds a lock outlives a crashed holder. It is renewed three times per `ttl`.
        owner: How other processes see this one, such as its address. Defaults to `HOST:PID`.
        clock: The clock for leases.
    """

    def __init__(
        self,
        store: ControlStore | str | os.PathLike[str],
        *,
        ttl: float = 10.0,
        owner: str | None = None,
        clock: Clock = SYSTEM_CLOCK,
    ) -> None:
        if not _TTL_MIN <= ttl <= TTL_MAX_MS / 1000:
            raise ValueError(f"ttl must be from {_TTL_MIN} to {TTL_MAX_MS // 1000} s, not {ttl:g}")
        if owner is not None and not 0 < len(owner) <= _OWNER_LENGTH_MAX:
            raise ValueError(f"owner must have 1 to {_OWNER_LENGTH_MAX} characters")
        self.store = open_store(os.fspath(store)) if isinstance(store, str | os.PathLike) else store
        self._config = config = LeaderLeaseConfig(ttl, ttl / 3)
        self._owner = owner
        self._clock = clock
        self._observer_of = lru_cache(_OBSERVERS_MAX)(
            lambda name: LeaseObserver(UNASSIGNED, config.clock_error)
        )

    @asynccontextmanager
    async def lock(self, name: str, *, timeout: float | None = None) -> AsyncIterator[HeldLock]:
        """Hold a lock during an `async with` block. See `acquire`.

        Raises:
            LockLost: The lock was lost during the block, which was cancelled.
        """
        async with guarding(await self.acquire(name, timeout=timeout)) as held:
            yield held

    async def acquire(self, name: str, *, timeout: float | None = None) -> HeldLock:
        """Acquire a lock, which the caller must release. Locks are not reentrant.

        Args:
            name: Up to 200 ASCII letters, digits and characters of `_.:@=-`.
            timeout: The seconds to wait, also through store outages. None waits indefinitely. 0
                does not wait for a live holder, but can take one `ttl` to replace a crashed one.

        Raises:
            LockTimeout: The lock was not acquired in time.
            LeaseError: `Json` if the lock is unreadable, or `Io` if the store failed and `timeout`
                is 0.
        """
        if timeout is not None and not timeout >= 0:
            raise ValueError(f"timeout is {timeout:g}; use None to wait indefinitely")
        contender, token = self._contender(name), None
        try:
            async with asyncio.timeout(timeout or None):
                token = await contender.acquire(wait=timeout != 0)
        except TimeoutError:
            pass
        except LeaseError.Json as error:
            raise LeaseError.Json(f"locks/{name}/{error}") from error
        finally:
            if token is None:
                await contender.withdraw()
        if token is None:
            raise LockTimeout(
                f"cannot acquire lock {name!r} within {timeout:g} s: {contender.problem}"
            )
        return HeldLock(contender, token)

    async def holder(self, name: str) -> LockHolder | None:
        """Return a lock's holder, or None. Confirming that it has crashed can take one `ttl`.

        Raises:
            LeaseError: The store failed, or the lock is unreadable.
        """
        return await self._contender(name).holder()

    def election(self, name: str) -> Election:
        """Return the election whose leader is the holder of the lock `name`."""
        return Election(self, name)

    def _contender(self, name: str) -> Contender:
        if not _NAME.fullmatch(name):
            raise ValueError(
                f"{name!r:.220} is not a valid lock name; use 1 to 200 ASCII letters, digits and "
                "characters of _.:@=-, starting with a letter, digit or underscore"
            )
        return Contender(
            PrefixedStore(self.store, f"locks/{name}/"),
            name,
            self._owner or f"{socket.gethostname()}:{os.getpid()}",
            config=self._config,
            clock=self._clock,
            observer=self._observer_of(name),
        )


class Election:
    """A named leader election, created by `Locks.election`."""

    def __init__(self, locks: Locks, name: str) -> None:
        self.name = name
        self._locks = locks

    def campaign(self, *, timeout: float | None = None) -> AbstractAsyncContextManager[HeldLock]:
        """Wait to be elected, and lead during an `async with` block. See `Locks.lock`."""
        return self._locks.lock(self.name, timeout=timeout)

    async def run(self, lead: Callable[[HeldLock], Awaitable[T]]) -> T:
        """Run `lead` whenever this process is the leader, until it returns or raises.

        If leadership is lost, `lead` is cancelled and the process campaigns again.
        """
        while True:
            try:
                async with self.campaign() as term:
                    return await lead(term)
            except LockLost as error:
                _log.warning("campaigning again in election %r: %s", self.name, error)

    async def leader(self) -> LockHolder | None:
        """Return the current leader, or None. See `Locks.holder`."""
        return await self._locks.holder(self.name)

    async def observe(self) -> AsyncIterator[LockHolder | None]:
        """Yield the leader now and after each change. A brief term may be skipped.

        The value is None while there is no leader or the store is unavailable.
        """
        contender = self._locks._contender(self.name)
        previous: object = ...
        while True:
            try:
                leader = await contender.holder()
            except LeaseError.Io:
                leader = None
            if leader != previous:
                previous = leader
                yield leader
            await contender.pause()
