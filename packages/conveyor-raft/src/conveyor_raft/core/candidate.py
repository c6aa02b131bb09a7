"""The candidate role (Raft §5.2).

Vote requests are sent, and the candidate's own vote is counted, only after its term and vote are
durable. Replies are counted per voter, so duplicates have no effect. Requests are retransmitted
within the term to recover from message loss.
"""

from __future__ import annotations

from conveyor_raft.core.messages import Message, RequestVote, VoteReply
from conveyor_raft.core.quorum import VoteResult, joint_vote_result
from conveyor_raft.core.replica import Replica
from conveyor_raft.core.types import NodeId, RaftRole, Term


class Candidate:
    """The votes received so far, and the retransmission and election deadlines."""

    __slots__ = ("_ask_again_ms", "_forced", "_own_vote_write", "_votes", "election_deadline_ms")

    role = RaftRole.CANDIDATE
    leader_id: NodeId | None = None

    def __init__(self, replica: Replica, *, forced: bool = False) -> None:
        """Increment the term, vote for this node and request the other votes.

        `forced` means that the leader requested the election. It applies to this term only.
        """
        self._forced = forced
        replica.adopt(Term(replica.term + 1), replica.identity.node_id)
        replica.counters["campaigns"] += 1
        self._votes: dict[NodeId, bool] = {}
        self._own_vote_write = replica.ledger.barrier()
        self.election_deadline_ms = replica.election_deadline()
        self._ask_again_ms = 0
        self._ask(replica)

    @property
    def deadline_ms(self) -> int:
        """The time of the next retransmission or election timeout."""
        return min(self._ask_again_ms, self.election_deadline_ms)

    def on_deadline(self, replica: Replica) -> bool:
        """Retransmit the requests, or return True if the election has timed out."""
        if replica.identity.node_id not in self._votes:
            # The local disk is slow, and another term would only add to its writes.
            self.election_deadline_ms = replica.election_deadline()
            self._ask_again_ms = self.election_deadline_ms
            return False
        if replica.now_ms >= self.election_deadline_ms:
            return True
        self._ask(replica)
        return False

    def on_written(self, replica: Replica, write_id: int) -> VoteResult:
        """Count this node's own vote once it is durable."""
        if write_id >= self._own_vote_write:
            self._votes[replica.identity.node_id] = True
        return self._result(replica)

    def on_vote_reply(self, replica: Replica, message: Message, reply: VoteReply) -> VoteResult:
        """Count a reply of the current term, if it comes from a voter."""
        if message.sender in replica.voters:
            self._votes[message.sender] = reply.granted
        return self._result(replica)

    def _ask(self, replica: Replica) -> None:
        self._ask_again_ms = replica.now_ms + replica.options.heartbeat_interval_ms
        request = RequestVote(replica.log.last_id, self._forced)
        for peer in replica.voters:
            if peer not in self._votes and peer != replica.identity.node_id:
                replica.promise(peer, request)

    def _result(self, replica: Replica) -> VoteResult:
        return joint_vote_result(replica.halves, self._votes)
