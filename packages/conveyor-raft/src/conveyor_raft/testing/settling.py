"""The final phase of a run, which checks that the healed cluster converges.

A node that does nothing violates no safety invariant. So after all faults are healed, there must be
a leader, every proposal must complete, and all members must reach the same state.

Liveness is judged by progress, not by time alone. A removed node keeps running and need not make
progress, but it must have no pending requests and stop campaigning. The exception is a node whose
voters were all removed with it, because none of them can know of the removal.
"""

from __future__ import annotations

from conveyor_raft.core.membership import Membership
from conveyor_raft.core.raft_core import RaftCore
from conveyor_raft.core.types import RaftRole
from conveyor_raft.testing.simulated_node import SimulatedNode
from conveyor_raft.testing.violated import Violated
from conveyor_raft.testing.world import World

_SERVE_MS = 500
_PATIENCE_ELECTIONS = 10


class Settling:
    """The fault-free final phase of one world."""

    def __init__(self, world: World) -> None:
        """Prepare."""
        self._world = world

    def run(self) -> None:
        """Serve clients for a while, then run until the cluster converges.

        Raises:
            Violated: There was no progress for the duration of ten elections.
        """
        world = self._world
        quiet_from = world.now + _SERVE_MS
        while world.now < quiet_from:
            world.step()
        world.knobs = world.knobs.quiet()
        slowest = min(world.knobs.clock_permille)
        election_ms = world.knobs.options.election_timeout_max_ms * 1_000 // slowest
        patience_ms = _PATIENCE_ELECTIONS * election_ms
        give_up, furthest = world.now + patience_ms, 0
        while not self._is_over():
            for _ in range(20):
                world.step()
            reached = sum(
                node.core.applied_index + node.disk.last_index for node in world.nodes.values()
            )
            if reached > furthest:
                give_up, furthest = world.now + patience_ms, reached
            elif world.now > give_up:
                raise Violated("liveness", f"nothing moved for {patience_ms} ms: {world}")
        world.invariants.compare_logs()
        world.invariants.outcomes.at_the_end()
        for node in world.nodes.values():
            if not node.down:
                node.machine.capture()
                world.count_core(node)
        if world.clients is not None:
            world.clients.at_the_end()

    def _membership(self) -> Membership | None:
        """Return the latest leader's configuration if it is final."""
        leader: RaftCore | None = None
        for node in self._world.nodes.values():
            core = node.core
            newer = leader is None or core.term > leader.term
            if not node.down and core.role is RaftRole.LEADER and newer:
                leader = core
        if leader is None:
            return None
        since, membership = leader.configurations[-1]
        return None if membership.joint or since > leader.commit_index else membership

    def _is_over(self) -> bool:
        """Return whether there is a leader, no pending request and one common state."""
        states = set()
        leaders = 0
        membership = self._membership()
        if membership is None:
            return False
        for node in self._world.nodes.values():
            core = node.core
            if not membership.names(node.identity):
                rests = node.down or core.is_suspect or core.next_deadline is None
                if not rests and _asks_a_member(node, membership):
                    return False
                continue
            if node.down or core.applied_index != core.last_id.index or node.disk.pending:
                return False
            leaders += core.role is RaftRole.LEADER
            states.add((core.last_id, node.state, node.state_index))
        return (
            leaders == 1
            and len(states) == 1
            and not self._world.invariants.outcomes.open_tokens
            and not self._world.promises
        )


def _asks_a_member(node: SimulatedNode, membership: Membership) -> bool:
    """Return whether a node requests a vote from any current member."""
    known, own = node.core.membership, node.identity.node_id
    return known is None or any(
        voter != own and membership.get(voter) is not None for voter in known.electors
    )
