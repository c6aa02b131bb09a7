"""A node's pending requests, across role changes.

Commands, membership changes, reads and leadership transfers each carry a token, and may outlive the
leadership that accepted them. Each kind has its own module (`proposals`, `reconfiguration`,
`reads`, `transfer`). This module decides when a request is accepted, and what happens to pending
ones when the role changes or the disk fails.

Invariants:

* A refusal changes nothing. Every accepted request completes exactly once, in the `Output`.
* During a leadership transfer nothing new is accepted, and the refusal names the target.
* The role is an argument and is never changed here.
"""

from __future__ import annotations

from collections.abc import Sequence

from conveyor_raft.core.change import MembershipChange
from conveyor_raft.core.follower import Follower
from conveyor_raft.core.leader import Leader
from conveyor_raft.core.messages import Message, ReadReply, ReadRequest
from conveyor_raft.core.output import Output
from conveyor_raft.core.proposals import Proposals
from conveyor_raft.core.reads import Reads
from conveyor_raft.core.replica import Replica
from conveyor_raft.core.role import Role
from conveyor_raft.core.transfer import Transfer, choose_target
from conveyor_raft.core.types import (
    LogIndex,
    NodeId,
    NotTransferred,
    Outcome,
    Proposed,
    ProposeResult,
    Refused,
    RefusedReason,
    TransferOutcome,
)
from conveyor_raft.errors import PayloadTooLarge


class Requests:
    """The pending requests of one node."""

    __slots__ = ("_replica", "_transferred", "proposals", "reads", "transfer")

    def __init__(self, replica: Replica) -> None:
        """Start with no pending requests."""
        self._replica = replica
        self.proposals = Proposals()
        self.reads = Reads()
        self.transfer: Transfer | None = None
        self._transferred: list[tuple[int, TransferOutcome]] = []

    # ------------------------------------------------------------------ local requests

    def propose(
        self, role: Role, payloads: Sequence[bytes], *, wall_ms: int, token: int
    ) -> ProposeResult:
        """Append commands. See `RaftCore.propose`."""
        replica = self._replica
        if not payloads:
            raise ValueError("a proposal needs at least one payload")
        sizes = list(map(len, payloads))
        largest = max(sizes)
        if largest > replica.options.max_payload_bytes:
            raise PayloadTooLarge(largest, replica.options.max_payload_bytes)
        leader = self._in_office(role)
        if isinstance(leader, Refused):
            return leader
        if not leader.has_room(replica, len(sizes), sum(sizes)):
            return Refused(RefusedReason.BUSY, leader.leader_id, replica.term)
        first = LogIndex(replica.log.last_index + 1)
        leader.propose(replica, payloads, wall_ms)
        proposed = Proposed(first, replica.log.last_index, replica.term)
        self.proposals.add(token, proposed)
        return proposed

    def change_membership(
        self, role: Role, change: MembershipChange, *, token: int
    ) -> ProposeResult:
        """Start a membership change. See `RaftCore.change_membership`."""
        replica = self._replica
        leader = self._in_office(role)
        if isinstance(leader, Refused):
            return leader
        first = LogIndex(replica.log.last_index + 1)
        refusal = leader.change_membership(replica, change, token)
        if refusal is not None:
            return Refused(refusal, leader.leader_id, replica.term)
        self._note_changes(leader)
        return Proposed(first, replica.log.last_index, replica.term)

    def read(self, role: Role, *, token: int, lease: bool) -> Refused | None:
        """Request a read. See `RaftCore.read`."""
        replica = self._replica
        if replica.failed:
            return Refused(RefusedReason.FAILED, None, replica.term)
        if role.leader_id is None or (lease and not isinstance(role, Leader)):
            return Refused(RefusedReason.NOT_LEADER, role.leader_id, replica.term)
        if isinstance(role, Leader) and self.transfer is not None:
            return Refused(RefusedReason.TRANSFERRING, self.transfer.target, replica.term)
        if self.open_reads(role) >= replica.options.max_pending_reads:
            return Refused(RefusedReason.BUSY, role.leader_id, replica.term)
        if lease and not self.has_lease(role, replica.now_ms):
            return Refused(RefusedReason.NO_LEASE, role.leader_id, replica.term)
        if lease:
            self.reads.let_pass(replica.commit_index, [token])
        elif isinstance(role, Leader):
            role.reads.add(token)
        else:
            self.reads.forwarded.add(token)
        return None

    def hand_over(self, role: Role, to: NodeId | None, *, token: int) -> NodeId | Refused:
        """Start a leadership transfer. See `RaftCore.transfer`."""
        replica = self._replica
        leader = self._in_office(role)
        if isinstance(leader, Refused):
            return leader
        target = choose_target(replica, leader.progress, to)
        if target is None:
            return Refused(RefusedReason.NO_TARGET, leader.leader_id, replica.term)
        self._begin_transfer(leader, target, token)
        return target

    def _in_office(self, role: Role) -> Leader | Refused:
        """Return the leader role if it can accept a request, or else the refusal.

        A leader whose removal is committed is about to step down and could not complete one.
        """
        replica = self._replica
        if replica.failed:
            return Refused(RefusedReason.FAILED, None, replica.term)
        if not isinstance(role, Leader):
            return Refused(RefusedReason.NOT_LEADER, role.leader_id, replica.term)
        if self.transfer is not None:
            return Refused(RefusedReason.TRANSFERRING, self.transfer.target, replica.term)
        if role.is_done(replica):
            return Refused(RefusedReason.NOT_LEADER, None, replica.term)
        return role

    def has_lease(self, role: Role, now_ms: int) -> bool:
        """Return whether this node may serve lease reads at `now_ms`."""
        return (
            isinstance(role, Leader)
            and self.transfer is None
            and role.is_settled(self._replica)
            and role.contact.has_lease(self._replica, now_ms)
        )

    def open_reads(self, role: Role) -> int:
        """Return the number of pending reads."""
        return len(self.reads) + (len(role.reads) if isinstance(role, Leader) else 0)

    def has_reads(self, role: Role) -> bool:
        """Return whether any read is pending, including a follower's on the leader."""
        return bool(self.reads) or (isinstance(role, Leader) and not role.reads.idle)

    # ------------------------------------------------------------------ peer requests

    def on_read_request(self, role: Role, message: Message, request: ReadRequest) -> None:
        """Add a follower's batch to the next round, if this node is the leader."""
        if not isinstance(role, Leader) or message.sender not in role.progress or self.transfer:
            self._replica.counters["stale"] += 1
            return
        if request.suspect:
            role.restart_stream(self._replica, message.sender, request.batch)
        role.reads.add_batch(message.sender, request.batch)

    def on_read_reply(self, role: Role, reply: ReadReply) -> None:
        """Handle the leader's read index for a batch."""
        if isinstance(role, Follower):
            role.learn_commit(self._replica, reply.index)
        self.reads.let_pass(reply.index, self.reads.forwarded.on_reply(reply))

    # ------------------------------------------------------------------ progress

    def reconfigure(self, leader: Leader) -> None:
        """Advance a membership change, unless leadership is being transferred."""
        if self.transfer is None:
            leader.reconfigure(self._replica)
            self._note_changes(leader)

    def advance_transfer(self, leader: Leader) -> None:
        """Advance a leadership transfer."""
        if self.transfer is not None:
            self.transfer.advance(self._replica, leader.progress)
            if self.transfer.asked:
                leader.contact.void_lease(for_good=True)

    def steps_down_when_removed(self, leader: Leader) -> bool:
        """Transfer leadership away from a non-voter, and return whether to step down now.

        The leader steps down anyway if the target has not taken over within an election timeout.
        """
        replica = self._replica
        if self.transfer is None and not leader.is_stepping_down:
            leader.is_stepping_down = True
            target = choose_target(replica, leader.progress, None)
            if target is not None:
                leader.say_commit(replica)
                self._begin_transfer(leader, target, None)
        return self.transfer is None

    def end_transfer(self, role: Role) -> None:
        """Complete the leadership transfer if its outcome is known."""
        transfer = self.transfer
        if transfer is None:
            return
        leads = isinstance(role, Leader)
        outcome = transfer.outcome(self._replica, role.leader_id, leads=leads)
        if outcome is not None:
            self._end_transfer(outcome)

    def serve_reads(self, role: Role) -> None:
        """Request confirmation for reads, and release those that are ready."""
        replica, reads = self._replica, self.reads
        if isinstance(role, Leader):
            role.confirm_reads(replica, reads)
        if not isinstance(role, Follower) or role.forsaken:
            reads.lose_leader(replica)
        elif reads.forwarded and role.leader_id is not None:
            reads.forwarded.ask(replica, role.leader_id)
        reads.applied(replica.applied_index)

    # ------------------------------------------------------------------ completion

    def lose_leadership(self, role: Role, reason: str, committed: LogIndex) -> None:
        """Complete the requests that only a leader could finish."""
        if isinstance(role, Leader):
            self.reads.fail(role.reads.give_up(), reason)
            role.reconfiguration.give_up(self._replica, reason)
            self._note_changes(role)
        self.proposals.abandon(committed, reason)

    def end_all(self, role: Role, write_id: int) -> None:
        """Complete all requests after a failed write."""
        self.lose_leadership(role, f"write {write_id} failed on the leader's disk", LogIndex(0))
        self.reads.fail_all("this node's disk has failed")
        if self.transfer is not None:
            self._end_transfer(NotTransferred("this node's disk has failed"))

    def take_finished(self) -> list[tuple[int, Outcome]]:
        """Drain the outcomes of commands and membership changes."""
        finished, self.proposals.finished = self.proposals.finished, []
        return finished

    def report(self, out: Output) -> None:
        """Move all new outcomes into the output."""
        if self.proposals.finished:
            out.finished = self.take_finished()
        if self.reads.finished:
            out.reads, self.reads.finished = self.reads.finished, []
        if self._transferred:
            out.transfers, self._transferred = self._transferred, []

    def _begin_transfer(self, leader: Leader, target: NodeId, token: int | None) -> None:
        leader.contact.void_lease()
        self.reads.fail(leader.reads.give_up(), "the leader is transferring leadership")
        self.transfer = Transfer(self._replica, target, token)

    def _end_transfer(self, outcome: TransferOutcome) -> None:
        """Report the outcome, unless the leader started the transfer itself."""
        assert self.transfer is not None
        if self.transfer.token is not None:
            self._transferred.append((self.transfer.token, outcome))
        self.transfer = None

    def _note_changes(self, leader: Leader) -> None:
        """Track the final entries of membership changes, and complete withdrawn ones."""
        changes = leader.reconfiguration
        if not changes.proposed and not changes.withdrawn:
            return
        for token, proposed in changes.proposed:
            self.proposals.add(token, proposed)
        self.proposals.finished += changes.withdrawn
        changes.proposed, changes.withdrawn = [], []
