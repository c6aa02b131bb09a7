"""Invariants of reads and leadership transfers.

* Read safety: a read sees everything that was acknowledged before it was requested.
* Lease safety: while a node holds the lease in real time, no other node holds one or leads a later
term.
* Every waiter is told: each read and transfer completes exactly once, unless its node crashes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from conveyor_raft.core.types import RaftRole, ReadOutcome, ReadReady
from conveyor_raft.testing.simulated_node import SimulatedNode
from conveyor_raft.testing.violated import Violated


class Promises:
    """Tracks reads and transfers. `acknowledged` is the highest acknowledged index."""

    def __init__(
        self, nodes: Mapping[int, SimulatedNode], local: Callable[[SimulatedNode], int]
    ) -> None:
        """Start with no pending requests."""
        self._nodes = nodes
        self._local = local
        self.acknowledged = 0
        self._open: dict[int, tuple[int, int]] = {}

    def __len__(self) -> int:
        return len(self._open)

    def on_asked(self, node: SimulatedNode, token: int) -> None:
        """Record the start of a read or a transfer."""
        self._open[token] = node.node_id, self.acknowledged

    def on_read(self, node: SimulatedNode, token: int, outcome: ReadOutcome) -> None:
        """Check a completed read."""
        _, acknowledged = self._end(token)
        if isinstance(outcome, ReadReady) and node.state_index < acknowledged:
            raise Violated(
                "read safety",
                f"read {token} runs on node {node.node_id} at index {node.state_index}; entry"
                f" {acknowledged} was acknowledged before it was asked",
            )

    def on_transfer(self, token: int) -> None:
        """Record a completed transfer."""
        self._end(token)

    def on_crash(self, node: SimulatedNode) -> None:
        """Drop the pending requests of a crashed node."""
        self._open = {
            token: asked for token, asked in self._open.items() if asked[0] != node.node_id
        }

    def check_leases(self, node: SimulatedNode) -> None:
        """Check lease safety across all nodes after an event on one of them."""
        if node.core.role is not RaftRole.LEADER and node.core.has_lease(self._local(node)):
            raise Violated(
                "lease safety", f"node {node.node_id} holds a lease and does not lead any more"
            )
        leaders = [
            other
            for other in self._nodes.values()
            if other.core.role is RaftRole.LEADER and not other.down
        ]
        if len(leaders) < 2:  # A sole leader cannot conflict with another.
            return
        holders = [leader for leader in leaders if leader.core.has_lease(self._local(leader))]
        for holder in holders:
            for leader in leaders:
                newer = leader.core.term > holder.core.term
                if leader is not holder and (newer or leader in holders):
                    raise Violated(
                        "lease safety",
                        f"node {holder.node_id} holds the lease of term {holder.core.term} while"
                        f" node {leader.node_id} leads term {leader.core.term}",
                    )

    def _end(self, token: int) -> tuple[int, int]:
        if token not in self._open:
            raise Violated("every waiter is told", f"token {token} ended, but was not open")
        return self._open.pop(token)
