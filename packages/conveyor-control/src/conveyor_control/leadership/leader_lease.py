"""Storage for leader leases: a sequence of objects whose newest one names the leader.

A process can replace only the lease that it has read, so exactly one of several candidates wins. An
object that is foreign, damaged or written by a newer release is reported by name and never
overwritten.
"""

from __future__ import annotations

import dataclasses
import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from typing import NamedTuple, TypeAlias

from conveyor_control.clock import SYSTEM_CLOCK, Clock
from conveyor_control.core.leader_lease import (
    TTL_MAX_MS,
    LeaderLease,
    lease_grants_leadership,
)
from conveyor_control.errors import LeaseError, StoreError, UnreadableObject
from conveyor_control.leadership.issued_tokens import IssuedTokens
from conveyor_control.members import NODE_ID_MAX, NodeId
from conveyor_control.store.base import ControlStore
from conveyor_control.store.numbered import NumberedObject, NumberedObjects

__all__ = [
    "Acquired",
    "Held",
    "LeaderLease",
    "LeaderLeaseStore",
    "LeaseOutcome",
    "lease_grants_leadership",
]

LEASES = "control/leader-lease"
_TOKEN_UPKEEP_EVERY = 16


class Acquired(NamedTuple):
    """The caller has acquired or renewed the lease."""

    lease: LeaderLease


class Held(NamedTuple):
    """Another process holds the lease or won the race for it."""

    lease: LeaderLease


LeaseOutcome: TypeAlias = Acquired | Held


class LeaderLeaseStore:
    """Reads and writes leader leases. Most programs use it through `LeaderLeaseManager`."""

    def __init__(
        self,
        store: ControlStore,
        ttl_ms: int,
        *,
        clock: Clock = SYSTEM_CLOCK,
        incarnation: str | None = None,
        tokens_above: int = 0,
    ) -> None:
        """Create a lease store.

        Args:
            store: The store that holds the leases.
            ttl_ms: The lease duration in milliseconds.
            clock: The clock for timeouts.
            incarnation: Distinguishes this process from all others, including earlier ones with the
                same node ID. Random by default.
            tokens_above: A lower bound (exclusive) for new tokens. Use it after restoring the store
                from a backup, if higher tokens are known to exist.
        """
        if not 0 < ttl_ms <= TTL_MAX_MS:
            raise ValueError(f"ttl_ms must be from 1 to {TTL_MAX_MS}, not {ttl_ms}")
        self.store = store
        self.ttl_ms = ttl_ms
        self.incarnation = incarnation or secrets.token_hex(8)
        self._pid = os.getpid()
        self._tokens_above = tokens_above
        self._issued = IssuedTokens(store)
        self._highest_token = 0
        self._recorded_token = 0
        self._taken_from: LeaderLease | None = None
        self._prunes = count()
        write_seconds = max(10.0, ttl_ms / 500)
        self._row = NumberedObjects(
            store,
            LEASES,
            clock=clock,
            keep_seconds=12 * write_seconds,
            write_seconds=write_seconds,
        )

    async def load(self) -> LeaderLease | None:
        """Return the newest lease, even if it has expired, or None if there is none.

        Raises:
            LeaseError: `Io` if the store failed, or `Json` if the newest lease is unreadable.
        """
        with _told():
            newest = await self._row.newest()
            return None if newest is None else self._read(newest)

    async def load_seq(self, seq: int) -> LeaderLease | None:
        """Return the lease with a sequence number, or None if it does not exist.

        Raises:
            LeaseError: See `load`.
        """
        with _told():
            body = await self._row.read(seq)
            return None if body is None else self._read(NumberedObject(seq, body))

    async def load_highest_token(self) -> int:
        """Return the highest token known to have been issued, even if its leases were deleted.

        Raises:
            LeaseError: `Io`.
        """
        with _told():
            recorded = await self._issued.highest(self._highest_token)
        self._highest_token = max(self._highest_token, recorded)
        return self._highest_token

    async def is_superseded(self, lease: LeaderLease) -> bool:
        """Return whether the token after that of `lease` was issued; it costs one read.

        Raises:
            LeaseError: `Io`.
        """
        with _told():
            recorded = await self._issued.following(lease.token)
        self._highest_token = max(self._highest_token, recorded)
        return self.is_outdated(lease)

    @property
    def highest_token(self) -> int:
        """The highest token that this process knows to have been issued."""
        return self._highest_token

    def is_outdated(self, lease: LeaderLease | None) -> bool:
        """Return whether this process knows of a higher token than that of `lease`."""
        return (0 if lease is None else lease.token) < self._highest_token

    async def try_acquire(self, me: NodeId, now_ms: int) -> LeaseOutcome:
        """Acquire the lease if it is free, belongs to `me`, or has expired at `now_ms`.

        This compares the caller's wall clock with the lease owner's. If the clocks may differ, use
        `LeaderLeaseManager`, which times the lease itself. Only the manager also waits for another
        process with the same ID, and for the holder of a deleted lease.

        Raises:
            LeaseError: `Io`, whose cause tells whether the lease may have been acquired, or `Json`.
        """
        lease = await self.load()
        if lease is None:
            await self.load_highest_token()
        if lease is None or lease.owner == me or lease.is_expired(now_ms):
            return await self.replace(lease, me, now_ms)
        return Held(lease)

    async def replace(self, lease: LeaderLease | None, me: NodeId, now_ms: int) -> LeaseOutcome:
        """Renew a lease, or take over one that the caller knows has expired.

        Raises:
            LeaseError: See `try_acquire`.
        """
        if not 1 <= me <= NODE_ID_MAX:
            raise ValueError(f"{me} is not a valid node ID")
        before = lease or LeaderLease(0, 0, me, 0)
        if self.is_outdated(lease):
            before = dataclasses.replace(before, token=self._highest_token, ttl_ms=0)
        self._notice_fork()
        following = before.successor(
            me, self.incarnation, now_ms, self.ttl_ms, tokens_above=self._tokens_above
        )
        if following.token != before.token:
            self._taken_from = lease
        winner = await self._append(following)
        if winner is not None:
            return Held(winner)
        self._highest_token = max(self._highest_token, following.token)
        if following.token != self._recorded_token:
            await self._confirm_takeover(following.token)
        return Acquired(following)

    async def release(self, lease: LeaderLease) -> None:
        """Release this process's lease, so that another process can acquire it immediately.

        Stop the leader's work first. The call has no effect if another process holds the lease by
        now.

        Raises:
            LeaseError: `Io`. Other processes may have to wait for the lease to expire.
        """
        present: LeaderLease | None = lease
        while present is not None and self.is_mine(present) and present.ttl_ms:
            present = await self._append(present.given_back())

    async def prune(self) -> int:
        """Delete the old leases that are no longer needed, and return their number.

        Raises:
            LeaseError: `Io`. The next call deletes the rest.
        """
        with _told():
            deleted = await self._row.prune()
            if self._recorded_token and next(self._prunes) % _TOKEN_UPKEEP_EVERY == 0:
                # The record may have been deleted.
                await self._issued.claim(self._recorded_token, self.incarnation)
                await self._issued.prune()
            return deleted

    def is_mine(self, lease: LeaderLease) -> bool:
        """Return whether this process wrote the lease."""
        self._notice_fork()
        return lease.incarnation == self.incarnation

    async def _confirm_takeover(self, token: int) -> None:
        """Record a new token, and make sure that the takeover did not succeed through a deletion.

        If another process wrote first and the leases were then deleted, its number was free again.
        """
        with _told():
            claimed = await self._issued.claim(token, self.incarnation)
        previous = self._taken_from
        if not claimed or (previous is not None and await self.load_seq(previous.seq) != previous):
            self._highest_token = max(self._highest_token, token + 1)  # Outdates the new lease.
            raise LeaseError.Io(f"leases in {LEASES} were deleted during the takeover; retry")
        self._recorded_token, self._taken_from = token, None

    def _notice_fork(self) -> None:
        """Give a forked child its own incarnation, so that it does not renew another's lease."""
        if self._pid != os.getpid():
            self._pid, self.incarnation = os.getpid(), secrets.token_hex(8)

    async def _append(self, lease: LeaderLease) -> LeaderLease | None:
        """Write a lease and return None, or return the newest lease on a conflict."""
        with _told():
            newest = await self._row.append(lease.seq - 1, lease.to_json())
            return None if newest is None else self._read(newest)

    def _read(self, found: NumberedObject) -> LeaderLease:
        lease = LeaderLease.from_json(found.body, self._row.key(found.number), found.number)
        self._highest_token = max(self._highest_token, lease.token)
        return lease


@contextmanager
def _told() -> Iterator[None]:
    """Wrap store and decoding errors in `LeaseError`."""
    try:
        yield
    except StoreError as error:
        raise LeaseError.Io(f"{type(error).__name__}: {error}") from error
    except UnreadableObject as error:
        raise LeaseError.Json(
            f"{error}; no process can become leader until it is readable, so if it is not a "
            "lease, move it out of the store"
        ) from error
