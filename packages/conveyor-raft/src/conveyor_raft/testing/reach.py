"""Checks that a leader without a quorum steps down.

With `check_quorum`, a leader that has not heard from a quorum for the maximum election timeout plus
one heartbeat interval must step down at its next `take`. The checker records the arrival of each
message itself, by the leader's clock.
"""

from __future__ import annotations

from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import AppendAck, AppendConflict, HeartbeatReply, Message
from conveyor_raft.testing.simulated_node import SimulatedNode
from conveyor_raft.testing.violated import Violated

_ANSWERS = (AppendAck, AppendConflict, HeartbeatReply)
_SLACK_MS = 10  # Allows for batched inputs and rounded clocks.


class Reign:
    """One period of leadership. `good_until_ms` applies to the current membership.

    A leader checks its quorum once per heartbeat interval, so it gets one interval of grace after a
    membership change.
    """

    __slots__ = ("good_until_ms", "heard_ms", "life", "look_ms", "membership", "since_ms", "term")

    def __init__(self, node: SimulatedNode, local_ms: int) -> None:
        self.life = node.life
        self.term: int = node.core.term
        self.since_ms = local_ms
        self.heard_ms: dict[int, int] = {}
        self.membership: Membership | None = None
        self.good_until_ms = self.look_ms = 0


class ReachRules:
    """Checks the check-quorum invariant of one run."""

    def __init__(self) -> None:
        """Start with no leader."""
        self._reigns: dict[int, Reign] = {}

    def after_step(self, node: SimulatedNode, message: Message, local_ms: int) -> None:
        """Record that a leader heard from a follower."""
        if message.term == node.core.term and isinstance(message.body, _ANSWERS):
            self._reign(node, local_ms).heard_ms[message.sender] = local_ms

    def after_take(self, node: SimulatedNode, local_ms: int) -> None:
        """Check a leader with check-quorum after a `take`."""
        reign, membership = self._reign(node, local_ms), node.core.membership
        if membership is reign.membership and local_ms <= reign.good_until_ms:
            return
        assert membership is not None
        options, heard = node.options, reign.heard_ms
        if membership is not reign.membership:
            reign.membership = membership
            reign.look_ms = local_ms + options.heartbeat_interval_ms + _SLACK_MS
        quorum_ms = local_ms
        for half in membership.halves:
            times = sorted(
                local_ms if voter == node.node_id else heard.get(voter, reign.since_ms)
                for voter in half
            )
            quorum_ms = min(quorum_ms, times[(len(times) - 1) // 2])
        silence_ms = options.election_timeout_max_ms + options.heartbeat_interval_ms + _SLACK_MS
        reign.good_until_ms = max(quorum_ms + silence_ms, reign.look_ms)
        if local_ms > reign.good_until_ms:
            raise Violated(
                "a leader without a quorum steps down",
                f"node {node.node_id} leads term {reign.term} at {local_ms} ms; its quorum was"
                f" last heard at {quorum_ms} ms",
            )

    def _reign(self, node: SimulatedNode, local_ms: int) -> Reign:
        reign = self._reigns.get(node.node_id)
        if reign is None or reign.life != node.life or reign.term != node.core.term:
            reign = self._reigns[node.node_id] = Reign(node, local_ms)
        return reign
