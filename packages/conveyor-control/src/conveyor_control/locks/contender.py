"""One acquisition of a named lock, from the first attempt to the release.

It uses the steps of `LeaderLeaseManager`, and so has its invariants, but never acquires the lease a
second time. Each contender has its own incarnation, so tasks of one process exclude each other too.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from contextlib import suppress
from typing import NamedTuple

from conveyor_control.clock import Clock
from conveyor_control.core.leader_lease import LeaderLease, LeaseObserver
from conveyor_control.errors import LeaseError, StoreError
from conveyor_control.leadership.issued_tokens import IssuedTokens
from conveyor_control.leadership.leader_lease import LEASES, LeaderLeaseStore
from conveyor_control.leadership.lease_manager import LeaderLeaseConfig, LeaderLeaseManager
from conveyor_control.members import NodeId
from conveyor_control.store.base import ControlStore
from conveyor_control.store.changes import Changes
from conveyor_sdk.process.backoff import Backoff

_log = logging.getLogger(__name__)

_POLL_SECONDS_MIN = 0.02
_POLL_SECONDS_MAX = 0.5
_TRIM_EVERY = 16
_LEASES_KEPT = 128


class LockHolder(NamedTuple):
    """The holder of a lock or the leader of an election: its `owner` and its fencing token."""

    owner: str
    token: int


class Contender(LeaderLeaseManager):
    """Acquires, renews and releases the lease in `store` once.

    The contenders of one name share `observer`, so that their waits for a crashed holder add up.
    """

    def __init__(
        self,
        store: ControlStore,
        name: str,
        owner: str,
        *,
        config: LeaderLeaseConfig,
        clock: Clock,
        observer: LeaseObserver,
    ) -> None:
        incarnation = f"{secrets.token_hex(8)} {owner}"
        ttl_ms = round(config.ttl * 1000)
        leases = LeaderLeaseStore(store, ttl_ms, clock=clock, incarnation=incarnation)
        super().__init__(leases, NodeId(1), config, clock=clock)
        self.name = name
        self.problem = "the store has not responded"
        """Why the lock is not held."""
        self._observer = observer
        self._wrote = False
        self._changes: Changes | None = None
        self._backoff = Backoff(_POLL_SECONDS_MIN, _POLL_SECONDS_MAX)

    async def acquire(self, *, wait: bool) -> int | None:
        """Return the fencing token. Without `wait`, return None if the lock has a live holder."""
        while True:
            try:
                with suppress(TimeoutError):  # Pruning can time out after the acquisition.
                    await self._look(fit=True)
            except LeaseError.Io as error:
                if not wait and not self.is_leader():
                    raise
                self._report(error)
            if (token := self.token()) is not None:
                self._changes = None
                return token
            if not wait and await self.holder() is not None:
                return None
            await self.pause()

    async def holder(self) -> LockHolder | None:
        """Return the live holder, if there is one.

        The wall clock is only a shortcut to the safe response, which is that the lock is held. A
        lease that looks expired is watched until it is renewed or has certainly expired.
        """
        first = lease = await self._store.load()
        while lease is not None and lease.ttl_ms:
            now = self._clock.elapsed()
            self._observe(lease, now)
            if now >= self._free_at:
                break
            if lease != first or 0 < lease.expires_at_ms - self._clock.wall_ms() <= lease.ttl_ms:
                return _holder_of(lease)
            await self.pause()
            lease = await self._store.load()
        return None

    async def pause(self) -> None:
        """Wait for a change of the lease, or poll with exponential back-off."""
        if self._changes is None:
            self._changes = Changes(self._store.store, f"{LEASES}/", _POLL_SECONDS_MAX)
        await self._changes.wait(self._backoff.delay())
        self._changes.clear()

    async def renew_until_lost(self) -> None:
        """Renew the lease, and return as soon as it is no longer held with the same token."""
        token, interval = self.token(), self._config.renew_interval
        self.problem, pause = "it was not renewed in time", interval
        while token is not None and self.token() == token and self._mine is not None:
            left = self._held_until - self._clock.elapsed()
            try:
                async with asyncio.timeout(left):
                    await asyncio.sleep(max(_POLL_SECONDS_MIN, min(pause, left / 2)))
                    if self.is_leader():
                        await self._write(self._mine)
                        await self._check_for_newer_lease()
                pause, self._troubled = interval, False
            except (LeaseError, TimeoutError) as error:
                pause = interval / 4
                self._report(error)

    async def withdraw(self) -> None:
        """Release the lease, even if its write was interrupted. After a failure it expires."""
        self._held_until = 0.0
        if not self._wrote:
            return
        try:
            async with asyncio.timeout(self._config.ttl):
                lease = self._mine or await self._store.load()
                if lease is not None and self._store.is_mine(lease):
                    await self._store.release(lease)
                    if lease.token % _TRIM_EVERY == 0:
                        await self._trim()
        except (LeaseError, StoreError, TimeoutError) as error:
            _log.warning("cannot finish releasing lock %r, which will expire: %r", self.name, error)

    async def _trim(self) -> None:
        """Delete old leases by count, because a brief holder cannot measure their age.

        A stalled contender may then write a deleted number. It does not get the lock, because it
        next finds that the previous lease is missing or that a higher token was issued.
        """
        store = self._store.store
        if old := (await store.list(f"{LEASES}/v"))[1:-_LEASES_KEPT]:
            await store.delete(old)
        await IssuedTokens(store).prune()

    def _report(self, error: Exception) -> None:
        self.problem = str(error) or self.problem
        if not self._troubled:
            _log.warning("cannot acquire or renew lock %r: %s", self.name, self.problem)
        self._troubled = True

    # Steps of the manager

    async def _write(self, lease: LeaderLease | None) -> None:
        self._wrote = True
        await super()._write(lease)

    def _publish(self, lease: LeaderLease | None) -> None:
        if lease is not None:
            self.problem = f"{_holder_of(lease).owner} has acquired it with token {lease.token}"

    def _stand_down(self, reason: str) -> None:
        self._held_until, self.problem = 0.0, reason


def _holder_of(lease: LeaderLease) -> LockHolder:
    return LockHolder(lease.incarnation.partition(" ")[2], lease.token)
