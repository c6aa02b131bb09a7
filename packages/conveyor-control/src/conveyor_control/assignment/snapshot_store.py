"""Versioned storage of the assignment, with compare-and-set writes and fencing.

Leaders change, freeze and resume, and the underlying stores offer few guarantees. Of all writers
that try to create version 8, exactly one succeeds, and it has seen version 7. A deposed leader gets
`Fenced`, whatever it believes about its lease.

The versions are stored as `NumberedObjects`, so a version number is never reused. Each
acknowledgement is an empty object named after the node and version, so a new leader sees the same
acknowledgements as its predecessor.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import NamedTuple, TypeAlias

from conveyor_control.clock import SYSTEM_CLOCK, Clock
from conveyor_control.core.assignment import AssignmentSnapshot
from conveyor_control.core.fencing import refuse_older
from conveyor_control.core.stored_format import NewerRelease
from conveyor_control.errors import SnapshotError, StoreError
from conveyor_control.members import NodeId
from conveyor_control.store.base import ControlStore
from conveyor_control.store.changes import Changes
from conveyor_control.store.numbered import NumberedObject, NumberedObjects

SNAPSHOTS = "control/assignment-snapshots"
ACKNOWLEDGEMENTS = "control/assignment-acks"
_ALL = "control/assignment-"
_SURE_SECONDS = 30.0


class Rotated(NamedTuple):
    """The snapshot was written and is now current."""

    snapshot: AssignmentSnapshot


class Conflict(NamedTuple):
    """Another writer won, and nothing was written. Decide again based on `winner`."""

    winner: AssignmentSnapshot


RotateOutcome: TypeAlias = Rotated | Conflict


class AssignmentSnapshotStore:
    """Reads, writes and acknowledges the versions of the assignment."""

    def __init__(self, store: ControlStore, *, clock: Clock = SYSTEM_CLOCK) -> None:
        self.store = store
        self._clock = clock
        self._row = NumberedObjects(store, SNAPSHOTS, clock=clock)
        self._newest = AssignmentSnapshot.empty()
        self._newest_at = 0.0  # When `_newest` was last confirmed.
        self._acknowledged: tuple[int, set[NodeId]] = 0, set()  # A version and its known acks.

    async def load(self) -> AssignmentSnapshot | None:
        """Return the newest version, or None if no assignment has ever been written.

        Raises:
            SnapshotError: `Io` if the store failed, or `Json` if the newest version is unreadable.
                Keep the current assignment; do not treat the error as an empty one.
        """
        began = self._clock.elapsed()
        with _told():
            if self._newest.version and began - self._newest_at < _SURE_SECONDS:
                # A successor written since then cannot have been pruned yet, so one read is enough.
                following = await self._row.read(self._newest.version + 1)
                if following is None and self._clock.elapsed() - began < _SURE_SECONDS:
                    self._newest_at = began
                    return self._newest
            newest = await self._row.newest()
        self._newest_at = began
        if newest is None:
            return None
        if newest.number != self._newest.version:
            self._newest = self._read(newest)
        return self._newest

    async def load_version(self, version: int) -> AssignmentSnapshot | None:
        """Return a version, or None if it was never written or has been pruned.

        Raises:
            SnapshotError: See `load`.
        """
        with _told():
            body = await self._row.read(version)
        return None if body is None else self._read(NumberedObject(version, body))

    async def save_if_absent(self, snapshot: AssignmentSnapshot) -> AssignmentSnapshot | None:
        """Write a version unless it exists, for example to bootstrap a cluster.

        Returns:
            The stored snapshot, or None if the version already exists. In that case, call `load`.

        Raises:
            SnapshotError: See `save_if_version`.
            Fenced: See `save_if_version`.
        """
        outcome = await self.save_if_version(snapshot, snapshot.version - 1)
        return outcome.snapshot if isinstance(outcome, Rotated) else None

    async def save_if_version(self, snapshot: AssignmentSnapshot, prior: int) -> RotateOutcome:
        """Write the successor of version `prior`, if `prior` is still the newest.

        Raises:
            Fenced: A leader with a newer token has written a version. Stop acting as the leader.
            SnapshotError: `Io`. Its cause tells whether the snapshot may have been written.
        """
        if snapshot.version != prior + 1 or prior < 0:
            raise SnapshotError.Io(
                f"versions are monotonic: {prior} is followed by {prior + 1},"
                f" not by {snapshot.version}"
            )
        seen = self._newest
        if prior and seen.version != prior:
            seen = await self.load_version(prior) or AssignmentSnapshot.empty()
        _check_token(snapshot, seen)
        if snapshot.draining and not snapshot.previous and seen.version == prior:
            # The writer specified only the target owners. Add the current owners, who keep their
            # vnodes until the handover.
            snapshot = seen.next(snapshot.vnodes, draining=True, token=snapshot.token)
        return await self._write(snapshot)

    async def fence(self, token: int) -> AssignmentSnapshot | None:
        """Rewrite the newest version with `token`, to lock out earlier leaders.

        A new leader must call this before it aborts its predecessors' epochs and starts its own,
        and again whenever the outcome of one of its own writes is unknown. Otherwise a former
        leader could reassign a vnode while the current leader commits the old owner's work.

        Returns:
            The current version, or None if there is no assignment yet. In that case nothing is
                fenced.

        Raises:
            Fenced: A leader with a newer token has written a version. Stop acting as the leader.
            SnapshotError: See `save_if_version`. Retry the call.
        """
        while (newest := await self.load()) is not None:
            acknowledged = await self.acknowledged(newest.version, newest.awaited)
            unsettled = {} if newest.draining else newest.unsettled(acknowledged)
            again = newest.next(
                newest.vnodes, draining=newest.draining, unsettled=unsettled, token=token
            )
            outcome = await self.save_if_version(again, newest.version)
            if isinstance(outcome, Rotated):
                return outcome.snapshot
        return None

    async def _write(self, snapshot: AssignmentSnapshot) -> RotateOutcome:
        began = self._clock.elapsed()
        stamped = replace(snapshot, updated_at_ms=self._clock.wall_ms())
        body = stamped.to_json(secrets.token_hex(8))
        with _told():
            newest = await self._row.append(snapshot.version - 1, body)
        self._newest_at = began
        if newest is None:
            self._newest = stamped
            return Rotated(stamped)
        self._newest = self._read(newest)
        _check_token(snapshot, self._newest)
        return Conflict(self._newest)

    async def replace_damaged(self, token: int = 0) -> AssignmentSnapshot:
        """Supersede a damaged newest version with a copy of the last readable one.

        This is a manual repair for operators. It writes a new version instead of overwriting the
        damaged one, so a version number never has two meanings, and nodes that read it before the
        damage see the change.

        Raises:
            SnapshotError: No version is readable, or a newer release wrote the newest one.
            Fenced: `token` is older than that of the last readable version.
        """
        with _told():
            newest = await self._row.newest()
        good = None
        for version in range(newest.number if newest else 0, 0, -1):
            try:
                good = await self.load_version(version)
            except SnapshotError.Json as error:
                if isinstance(error.__cause__, NewerRelease):
                    raise
            if good:
                break
        if newest is None or good is None:
            raise SnapshotError.Io(f"{SNAPSHOTS} has no readable version; restore a backup")
        if good.version == newest.number:
            return good
        # Every vnode gets a new term, so all restart from the last checkpoint.
        owners = good.owners
        again = AssignmentSnapshot(newest.number + 1, owners, previous=owners, token=token)
        _check_token(again, good)
        outcome = await self._write(again)
        return outcome.snapshot if isinstance(outcome, Rotated) else outcome.winner

    async def prune_before(self, version: int) -> None:
        """Delete the versions before `version`, and their acknowledgements.

        Version 1, the newest ten versions and recently superseded versions are always retained (see
        `NumberedObjects`).

        Raises:
            SnapshotError: `Io`. The next call deletes the rest.
        """
        if version < 1:
            return
        with _told():
            await self._row.prune(version)
            keys = await self.store.list(f"{ACKNOWLEDGEMENTS}/")
            old = [key for key in keys if _version_of(key) < min(version, self._newest.version)]
            await self.store.delete(old)

    async def acknowledge(self, version: int, node: NodeId) -> None:
        """Record that a node has carried out a version. The call is idempotent.

        Raises:
            SnapshotError: `Io`. Retry the call.
        """
        with _told():
            await self.store.create(_ack(version, node), b"")

    async def acknowledged(self, version: int, awaited: Collection[NodeId]) -> frozenset[NodeId]:
        """Return the nodes in `awaited` that have acknowledged a version.

        If the store's listing lags, the result may be incomplete, but it is always complete once
        all awaited nodes have acknowledged.

        Raises:
            SnapshotError: `Io`.
        """
        if self._acknowledged[0] != version:
            self._acknowledged = version, set()
        found = self._acknowledged[1]
        if not found.issuperset(awaited):
            with _told():
                listed = set(await self.store.list(f"{ACKNOWLEDGEMENTS}/v{version:016}/"))
                found.update(node for node in awaited if _ack(version, node) in listed)
                for node in sorted(set(awaited) - found):
                    if await self.store.read(_ack(version, node)) is None:
                        break  # Not all have acknowledged. The next listing shows the rest.
                    found.add(node)
        return frozenset(found.intersection(awaited))

    def changes(self, look_seconds: float) -> Changes:
        """Return a notifier for new snapshots and acknowledgements."""
        return Changes(self.store, _ALL, look_seconds)

    def _read(self, stored: NumberedObject) -> AssignmentSnapshot:
        try:
            snapshot = AssignmentSnapshot.from_json(stored.body)
            if snapshot.version != stored.number:
                raise ValueError(f"it contains version {snapshot.version}")
        except ValueError as error:
            remedy = (
                "" if isinstance(error, NewerRelease) else "; call `replace_damaged` to return to"
            )
            remedy = remedy and f"{remedy} the last good version"
            raise SnapshotError.Json(
                f"{self._row.key(stored.number)} cannot be read as an assignment: {error}{remedy}"
            ) from error
        return snapshot


def _check_token(snapshot: AssignmentSnapshot, seen: AssignmentSnapshot) -> None:
    refuse_older(snapshot.token, seen.token, f"assignment version {seen.version}")


def _ack(version: int, node: NodeId) -> str:
    return f"{ACKNOWLEDGEMENTS}/v{version:016}/{node}"


def _version_of(key: str) -> int:
    match = re.match(rf"{ACKNOWLEDGEMENTS}/v(\d{{16}})/", key)
    return int(match[1]) if match else 2**64  # Never prune keys in an unknown format.


@contextmanager
def _told() -> Iterator[None]:
    """Wrap a `StoreError` in `SnapshotError.Io`."""
    try:
        yield
    except StoreError as error:
        raise SnapshotError.Io(f"{type(error).__name__}: {error}") from error
