"""Decide the leader's next assignment, so that vnodes have live owners and even shares.

Any node, including the leader, can join, leave or crash at any time. The logic is therefore
level-triggered: each call compares the current assignment with the desired one, and the current
leader completes or cancels whatever it finds. In order of priority:

1. An owner is gone: its vnodes are reassigned immediately. This cancels any handover in progress,
which could not complete because a checkpoint needs every owner.
2. A handover is in progress: it is committed once all old owners have paused and a checkpoint has
been taken. It is cancelled if that times out or a new owner is lost.
3. New owners are still restoring state: wait for them.
4. Shares are uneven, or a node is draining: start a handover.

A briefly silent node may only be restarting or cut off. Until it returns or `gone_seconds` have
passed, handovers that can wait are postponed.

This module performs no I/O. A `Rotation` keeps only timers, so a new leader that starts without
them acts later but still correctly.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from conveyor_control.core.assignment import AssignmentSnapshot
from conveyor_control.core.placement import NodeCapacity, place
from conveyor_control.members import UNASSIGNED, NodeId, NodeInfo, NodeState

_RETRY_SECONDS_MAX = 300.0


@dataclass(frozen=True, slots=True)
class RotationLimits:
    """The timeouts of rebalancing, in seconds."""

    gone_seconds: float = 15.0
    """How long a node may be silent before its vnodes are reassigned."""
    quiet_seconds: float = 5.0
    """How long membership must be stable before a handover, since nodes come and go in groups."""
    drain_seconds: float = 30.0
    """How long the old owners have to pause before the handover is cancelled."""
    retry_seconds: float = 10.0
    """The delay after a cancelled handover. It doubles each time, up to five minutes."""


class Step(NamedTuple):
    """The next action of the leader, if any, and the reason for it."""

    why: str
    write: AssignmentSnapshot | None = None
    checkpoint: bool = False
    """Whether a checkpoint must precede the write. Report a failure with `checkpoint_failed`."""


def capacity_of(node: NodeInfo) -> float:
    """Return a node's relative weight: the `capacity` in its metadata, or 1."""
    try:
        capacity = float(node.metadata.get("capacity", 1.0))
    except ValueError:
        return 1.0
    return capacity if 0 <= capacity < inf else 1.0


class Rotation:
    """The rebalancing policy of one leader. `look` is cheap and can be called often."""

    def __init__(
        self,
        vnodes: int = 256,
        limits: RotationLimits | None = None,
        capacity: Callable[[NodeInfo], float] = capacity_of,
    ) -> None:
        """Use `vnodes` vnodes for the first assignment. An existing one keeps its count."""
        self._count = vnodes
        self._limits = limits or RotationLimits()
        self._capacity = capacity
        self._placed: tuple[list[NodeCapacity], int, Mapping[int, NodeId]] = [], 0, {}
        self._looked_at = float("-inf")
        self._silent_since: dict[NodeId, float] = {}
        self._wanted: Mapping[int, NodeId] = {}
        self._wanted_since = 0.0
        self._uneven_since: float | None = None
        self._draining = 0  # The version whose handover is being timed.
        self._draining_since = 0.0
        self._failed = 0  # The version whose checkpoint failed.
        self._cancelled = 0
        self._not_before = float("-inf")

    def checkpoint_failed(self, version: int) -> None:
        """Make the next `look` cancel the handover of this version."""
        self._failed = version

    def look(
        self,
        now: float,
        assignment: AssignmentSnapshot,
        acknowledged: Collection[NodeId],
        members: Iterable[NodeInfo],
        token: int,
    ) -> Step:
        """Decide the next step.

        Args:
            now: The monotonic time in seconds.
            assignment: The newest assignment, or `AssignmentSnapshot.empty()` if there is none.
            acknowledged: The nodes in `assignment.awaited` that have acknowledged it.
            members: All known nodes, including the leader.
            token: The leader's fencing token, for the snapshot to write.
        """
        known = {member.node_id: member for member in members}
        silent, gone = self._missing(now, assignment, known)
        active = [
            NodeCapacity(member.node_id, self._capacity(member), member.failure_domain)
            for member in known.values()
            if member.state is NodeState.ACTIVE and member.node_id != UNASSIGNED
        ]
        if not any(node.capacity > 0 for node in active):
            return Step("no node is active")
        owners = assignment.owners
        wanted = self._place(active, assignment)
        if not owners:
            return self._begin(now, assignment.next(wanted, token=token))
        orphans = {v: wanted[v] for v in wanted if owners.get(v, UNASSIGNED) in {*gone, UNASSIGNED}}
        if orphans:
            return self._rehome(assignment, acknowledged, orphans, token)
        if assignment.draining:
            heirs = {assignment.vnodes[vnode] for vnode in assignment.previous}
            lost = heirs - {node.node_id for node in active}
            step = self._go_on(now, assignment, acknowledged, lost, token)
            if step.checkpoint and silent:
                return Step(f"waiting for {_names(silent)} to respond before a checkpoint")
            return step
        if unsettled := assignment.unsettled(acknowledged):
            waiting = {assignment.vnodes[vnode] for vnode in unsettled}
            return Step(f"waiting for {_names(waiting)} to restore state")
        if silent:
            return Step(f"waiting for {_names(silent)} to respond or time out")
        if wanted == assignment.vnodes:
            self._uneven_since = None
            self._cancelled = 0
            return Step("the assignment is balanced")
        return self._begin(now, assignment.next(wanted, draining=True, token=token))

    def _place(
        self, active: list[NodeCapacity], assignment: AssignmentSnapshot
    ) -> Mapping[int, NodeId]:
        """Return the desired placement, cached because its inputs rarely change."""
        if self._placed[:2] != (active, assignment.version):
            owners = assignment.owners
            count = max(owners, default=self._count - 1) + 1
            self._placed = active, assignment.version, place(count, active, owners)
        return self._placed[2]

    def _missing(
        self, now: float, assignment: AssignmentSnapshot, known: Mapping[NodeId, NodeInfo]
    ) -> tuple[set[NodeId], set[NodeId]]:
        """Return which owners are silent, and which are gone."""
        if now - self._looked_at > self._limits.gone_seconds:
            self._silent_since.clear()  # After a gap in polling, the timers prove nothing.
            self._uneven_since = None
        self._looked_at = now
        silent: set[NodeId] = set()
        gone: set[NodeId] = set()
        for node in assignment.participants:
            state = known[node].state if node in known else None
            if state in {NodeState.ACTIVE, NodeState.DRAINING}:
                self._silent_since.pop(node, None)
                continue
            since = self._silent_since.setdefault(node, now)
            left = state is NodeState.LEFT or now - since >= self._limits.gone_seconds
            (gone if left else silent).add(node)
        return silent, gone

    def _begin(self, now: float, planned: AssignmentSnapshot) -> Step:
        """Start once membership has been stable, or has been changing for too long."""
        if self._uneven_since is None:
            self._uneven_since = self._wanted_since = now
        if planned.vnodes != self._wanted:
            self._wanted, self._wanted_since = planned.vnodes, now
        quiet = self._limits.quiet_seconds
        if now - self._wanted_since < quiet and now - self._uneven_since < 10 * quiet:
            return Step("waiting for membership to stabilise")
        if now < self._not_before:
            return Step(
                f"a handover was cancelled; the next one starts in {self._not_before - now:.0f} s"
            )
        return Step(f"{len(planned.previous)} vnodes get new owners", planned)

    def _rehome(
        self,
        assignment: AssignmentSnapshot,
        acknowledged: Collection[NodeId],
        orphans: Mapping[int, NodeId],
        token: int,
    ) -> Step:
        """Reassign orphaned vnodes, preserving the record of who last held their state."""
        unsettled = {} if assignment.draining else assignment.unsettled(acknowledged)
        vnodes = {**assignment.owners, **orphans}
        why = f"{len(orphans)} vnodes have lost their owners"
        return Step(why, assignment.next(vnodes, unsettled=unsettled, token=token))

    def _go_on(
        self,
        now: float,
        assignment: AssignmentSnapshot,
        acknowledged: Collection[NodeId],
        lost: Collection[NodeId],
        token: int,
    ) -> Step:
        """Complete or cancel a handover, even one that another leader started."""
        if self._draining != assignment.version:
            self._draining, self._draining_since = assignment.version, now
        waiting = assignment.awaited - set(acknowledged)
        late = now - self._draining_since >= self._limits.drain_seconds
        if lost or (waiting and late) or self._failed == assignment.version:
            self._cancelled += 1
            delay = self._limits.retry_seconds * 2 ** min(self._cancelled - 1, 10)
            self._not_before = now + min(delay, _RETRY_SECONDS_MAX)
            reason = "the checkpoint failed"
            if lost:
                reason = f"{_names(lost)} can no longer take over"
            elif waiting:
                reason = f"{_names(waiting)} did not pause in time"
            why = f"the handover is cancelled: {reason}"
            return Step(why, assignment.next(assignment.owners, token=token))
        if waiting:
            return Step(f"waiting for {_names(waiting)} to pause")
        after = assignment.next(assignment.vnodes, token=token)
        return Step(f"{len(after.previous)} vnodes are handed over", after, checkpoint=True)


def _names(nodes: Iterable[NodeId]) -> str:
    names = [str(node) for node in sorted(nodes)]
    more = f" and {len(names) - 5} more" if len(names) > 5 else ""
    return f"node{'s' * (len(names) > 1)} {', '.join(names[:5])}{more}"
