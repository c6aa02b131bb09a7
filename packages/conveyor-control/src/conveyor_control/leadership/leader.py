"""Leader selection by lowest ID. This is only a hint and gives no mutual exclusion."""

from __future__ import annotations

from collections.abc import Iterable

from conveyor_control.members import UNASSIGNED, NodeId


def leader_of(live: Iterable[NodeId]) -> NodeId | None:
    """Return the lowest node ID, or None if there is none."""
    return min((node for node in live if node != UNASSIGNED), default=None)
