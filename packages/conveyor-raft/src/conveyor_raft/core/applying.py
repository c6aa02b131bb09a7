"""Tracks which entries were issued to the state machine and which it has applied.

An entry is applied only once it is committed and locally durable, so a restarted node has never
applied more than it stored. One range is issued at a time, and none while a snapshot is being
installed.
"""

from __future__ import annotations

from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.core.replica import Replica
from conveyor_raft.core.types import LogIndex
from conveyor_raft.errors import InvariantViolation


class Applying:
    """The apply progress of one node."""

    __slots__ = ("_handed", "_replica")

    def __init__(self, replica: Replica) -> None:
        """Start at the state machine's applied index."""
        self._replica = replica
        self._handed = replica.applied_index

    @property
    def is_settled(self) -> bool:
        """Whether all committed entries were issued and no snapshot is being installed."""
        replica = self._replica
        return replica.installing is None and replica.commit_index <= self._handed

    def next_range(self) -> tuple[LogIndex, LogIndex] | None:
        """Issue the first and last index of the next range to apply, if there is one."""
        replica = self._replica
        if replica.installing is not None or self._handed > replica.applied_index:
            return None
        last = min(replica.commit_index, replica.ledger.durable_index)
        if last <= replica.applied_index:
            return None
        self._handed = last
        return LogIndex(replica.applied_index + 1), last

    def applied(self, index: LogIndex) -> bool:
        """Record that entries up to `index` are applied, and return whether that is new."""
        if index > self._handed:
            raise InvariantViolation(f"entry {index} was reported as applied, but was never issued")
        if index <= self._replica.applied_index:
            return False
        self._replica.applied_index = index
        return True

    def restored(self, index: LogIndex) -> None:
        """Record that the state machine was restored from a snapshot at `index`."""
        self._handed = index

    def describe(self, index: LogIndex) -> SnapshotMeta:
        """Return the metadata for a snapshot taken at an applied index."""
        replica = self._replica
        snapshot = replica.snapshot
        if snapshot is not None and index == snapshot.index:
            return snapshot
        if not replica.log.base.index < index <= replica.applied_index:
            raise ValueError(
                f"no snapshot at index {index}: applied up to {replica.applied_index}, log"
                f" {replica.log}"
            )
        (frame,) = replica.log.frames(index, index)
        membership = replica.configurations.at(index)
        return SnapshotMeta(index, frame.term, frame.timestamp_ms, membership)
