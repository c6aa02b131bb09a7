"""The member's side of cooperative rebalancing.

Heartbeats report what the routers have granted, and `poll` passes that on to the application. A
partition is released only after the application has seen its revocation and has polled again.

The member counts its lease from when it sent a heartbeat, and the leader from when it received it.
The member therefore stops claiming its partitions before the leader can reassign them.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

LEASE_TRUSTED = 0.95
"""The part of a lease that a member relies on. The rest allows for clock drift."""


@dataclass(frozen=True, slots=True)
class Grant:
    """The leader's response to a heartbeat. `offsets` lists every partition of the member."""

    generation: int = 0
    offsets: Mapping[str, int | None] = field(default_factory=dict)
    revoking: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Assignment:
    """A member's partitions, and how they have changed since the previous poll.

    Attributes:
        generation: The group's generation. A partition's next owner sees a higher one.
        partitions: The partitions to work on, each with its committed offset or None.
        added: Those of `partitions` that are new. Start them at their committed offsets.
        revoked: Stop these and commit their offsets. The next poll releases them.
        lost: Stop these at once, because another member may already own them.
    """

    generation: int
    partitions: Mapping[str, int | None]
    added: frozenset[str]
    revoked: frozenset[str]
    lost: frozenset[str]

    @property
    def changed(self) -> bool:
        """Whether any partition was added, revoked or lost."""
        return bool(self.added or self.revoked or self.lost)


class Membership:
    """The state of one member ID. An evicted member continues with a new ID and a new object."""

    def __init__(self, member_id: str, lease_s: float) -> None:
        self.member_id = member_id
        self.generation = 0
        """The newest known generation, or 0 before the join has succeeded."""
        self.ended = False
        self.offsets: dict[str, int | None] = {}
        self._lease_s = lease_s
        self._valid_until_s = 0.0
        self._revoking: frozenset[str] = frozenset()
        self._active: frozenset[str] = frozenset()
        self._stopping: frozenset[str] = frozenset()

    @property
    def replaceable(self) -> bool:
        """Whether the member is out of the group and the application has seen that."""
        return self.ended and not (self._active or self._stopping)

    @property
    def released_generation(self) -> int:
        """The generation whose revocations the application has completed, or 0."""
        done = self._revoking and not any(map(self.holds, self._revoking))
        return self.generation if done else 0

    def renewed(self, grant: Grant, sent_s: float) -> None:
        """Accept the response to a heartbeat. Only one heartbeat may be in flight."""
        if grant.generation < self.generation:  # The routers were restored from a backup.
            self.end()
        if self.ended:
            return
        known, self.offsets = self.offsets, dict(grant.offsets)
        self.committed(known)  # A commit may have overtaken this response.
        self.generation, self._revoking = grant.generation, grant.revoking
        self._valid_until_s = sent_s + self._lease_s * LEASE_TRUSTED

    def committed(self, offsets: Mapping[str, int | None]) -> None:
        """Record a successful commit."""
        for name, offset in offsets.items():
            if offset is not None and name in self.offsets:
                self.offsets[name] = max(offset, self.offsets[name] or 0)

    def end(self) -> None:
        """Record that the member has left or was evicted."""
        self.ended, self.offsets, self._revoking = True, {}, frozenset()

    def lease_left_s(self, now_s: float) -> float:
        """Return for how long the member can rely on its lease."""
        return max(0.0, self._valid_until_s - now_s)

    def holds(self, partition: str) -> bool:
        """Return whether the application was given a partition, and may try to commit it."""
        return partition in self.offsets and (
            partition in self._active or partition in self._stopping
        )

    def owns(self, partition: str, now_s: float) -> bool:
        """Return whether the application holds a partition and no other member can own it."""
        return now_s < self._valid_until_s and self.holds(partition)

    def poll(self, now_s: float) -> Assignment:
        """Complete the revocations of the previous poll, and return the current assignment."""
        owned = self.offsets if now_s < self._valid_until_s else {}
        partitions = {name: at for name, at in owned.items() if name not in self._revoking}
        before, self._active = self._active, frozenset(partitions)
        lost = before.difference(owned)
        self._stopping = before - self._active - lost
        return Assignment(self.generation, partitions, self._active - before, self._stopping, lost)
