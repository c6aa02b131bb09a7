"""Tracks which disks hold an entry, as ground truth for the claims of a core.

Whenever a node reports an entry as committed, the entry must be durable on a quorum of the
configuration that committed it. The check reads the disks, never the memory of a core.
"""

from __future__ import annotations

from collections.abc import Mapping

from conveyor_raft.core.membership import Membership
from conveyor_raft.core.types import NodeId, Term
from conveyor_raft.testing.configurations import is_quorum
from conveyor_raft.testing.simulated_node import SimulatedNode
from conveyor_raft.testing.violated import Violated


class Copies:
    """The disks of one run."""

    def __init__(self, nodes: Mapping[int, SimulatedNode]) -> None:
        """Track the disks of these nodes."""
        self._nodes = nodes

    def of(self, index: int, term: Term, membership: Membership) -> set[NodeId]:
        """Return the nodes that hold an entry, or may have held it before losing data."""
        copies = set[NodeId]()
        for voter in membership.electors:
            node, member = self._nodes[voter], membership.get(voter)
            lost = member is None or member.incarnation != node.identity.incarnation
            if lost or node.disk.suspect or node.disk.has(index, term):
                copies.add(voter)
        return copies

    def check(self, index: int, term: Term, membership: Membership | None, why: str) -> None:
        """Check that an entry is on a quorum of disks."""
        if membership is None:
            return
        copies = self.of(index, term, membership)
        if not is_quorum(membership.halves, copies):
            raise Violated(
                "committed is durable on a quorum",
                f"entry {index} of term {term} is on the disks {copies}, of {membership.halves}:"
                f" {why}",
            )
