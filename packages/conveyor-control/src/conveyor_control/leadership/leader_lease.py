"""`LeaderLeaseStore`: the row of leases in a store, of which the newest says who leads.

Rules kept: a lease is replaced only by who has seen it, so of many that want to lead one does; what
is foreign, damaged or of a newer release is refused with its name, and never written over.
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
    """The lease is the caller's, new or renewed."""

    lease: LeaderLease


class Held(NamedTuple):
    """The lease is somebody else's, or somebody was faster."""

    lease: LeaderLease


LeaseOutcome: TypeAlias = Acquired | Held


class LeaderLeaseStore:
    """The leases as one process reads and writes them."""

    def __init__(
        self,
        store: ControlStore,
        ttl_ms: int,
        *,
        clock: Clock = SYSTEM_CLOCK,
        incarnation: str | None = None,
        tokens_above: int = 0,
    ) -> None:
        """Keep leases of `ttl_ms` in `store`.

        `incarnation` tells this process from all others, those before it included; it is a random
        word by default. New tokens are greater than `tokens_above`, for who has restored a store
        from a backup, and knows of greater ones.
        """
        if not 0 < ttl_ms <= TTL_MAX_MS:
            raise ValueError(f"a lease lasts from 1 to {TTL_MAX_MS} ms, not {ttl_ms}")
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
        """Return the newest lease, run out or not; None if there never was one.

        Raises:
            LeaseError: `Io`, or `Json` if the newest one cannot be read.
        """
        with _told():
            newest = await self._row.newest()
            return None if newest is None else self._read(newest)

    async def load_seq(self, seq: int) -> LeaderLease | None:
        """Return one lease, or None if it was never written, or is deleted.

        Raises:
            LeaseError: as `load`.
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
        """Take the lease if it is `me`'s, or nobody's, or has run out at `now_ms`.

        This takes the caller's word for the time, by which the lease's owner has counted, too. Who
        cannot know that lets a `LeaderLeaseManager` watch the lease. Only the manager also waits
        for another process with the same ID, and for the holder of a deleted lease.

        Raises:
            LeaseError: `Io`, whose cause says whether the lease may be `me`'s now; or `Json`.
        """
        lease = await self.load()
        if lease is None:
            await self.load_highest_token()
        if lease is None or lease.owner == me or lease.is_expired(now_ms):
            return await self.replace(lease, me, now_ms)
        return Held(lease)

    async def replace(self, lease: LeaderLease | None, me: NodeId, now_ms: int) -> LeaseOutcome:
        """Renew a lease, or take over one that the caller knows to have run out.

        Raises:
            LeaseError: as `try_acquire`.
        """
        if not 1 <= me <= NODE_ID_MAX:
            raise ValueError(f"{me} is no node that could lead")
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
        """Give back a lease of this process, so that somebody else can take it at once.

        Do it when the work of a leader has ended. Nothing happens if it is somebody else's by now.

        Raises:
            LeaseError: `Io`; the others may have to wait until it has run out.
        """
        present: LeaderLease | None = lease
        while present is not None and self.is_mine(present) and present.ttl_ms:
            present = await self._append(present.given_back())

    async def prune(self) -> int:
        """Delete old leases that nobody can need, and return how many went.

        Raises:
            LeaseError: `Io`; the next call takes what is left.
        """
        with _told():
            deleted = await self._row.prune()
            if self._recorded_token and next(self._prunes) % _TOKEN_UPKEEP_EVERY == 0:
                # The record may have been deleted.
                await self._issued.claim(self._recorded_token, self.incarnation)
                await self._issued.prune()
            return deleted

    def is_mine(self, lease: LeaderLease) -> bool:
        """Whether this process wrote the lease."""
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
            raise LeaseError.Io(f"Leases in {LEASES} were deleted during the takeover. Retry.")
        self._recorded_token, self._taken_from = token, None

    def _notice_fork(self) -> None:
        """Give a forked child its own incarnation, so that it does not renew another's lease."""
        if self._pid != os.getpid():
            self._pid, self.incarnation = os.getpid(), secrets.token_hex(8)

    async def _append(self, lease: LeaderLease) -> LeaderLease | None:
        """Write a lease, or return the newest one."""
        with _told():
            newest = await self._row.append(lease.seq - 1, lease.to_json())
            return None if newest is None else self._read(newest)

    def _read(self, found: NumberedObject) -> LeaderLease:
        lease = LeaderLease.from_json(found.body, self._row.key(found.number), found.number)
        self._highest_token = max(self._highest_token, lease.token)
        return lease


@contextmanager
def _told() -> Iterator[None]:
    """Tell what goes wrong as an error of the lease."""
    try:
        yield
    except StoreError as error:
        raise LeaseError.Io(f"{type(error).__name__}: {error}") from error
    except UnreadableObject as error:
        raise LeaseError.Json(
            f"{error}. Nobody can lead until it is read: if it is no lease, move it away"
        ) from error
