"""The pre-candidate role (Ongaro's thesis, §9.6).

Without a pre-vote, a node that was partitioned would return with a higher term and depose a healthy
leader.

Invariants:

* A pre-vote changes no term, vote or stored state, and does not reset any election timer.
* Replies are counted per voter and only for the current attempt, so a late reply has no effect.
* A denial from a newer term ends the attempt, because the envelope's term is adopted as usual.
  Otherwise a node with the newer term and a node with the longer log could deny each other forever.
"""

from __future__ import annotations

from conveyor_raft.core.messages import Message, PreVote, PreVoteReply
from conveyor_raft.core.quorum import VoteResult, joint_vote_result
from conveyor_raft.core.replica import Replica
from conveyor_raft.core.types import NodeId, RaftRole, Term


class PreCandidate:
    """The replies received so far, and the retransmission and election deadlines."""

    __slots__ = ("_ask_again_ms", "_request", "_votes", "election_deadline_ms")

    role = RaftRole.PRE_CANDIDATE
    leader_id: NodeId | None = None

    def __init__(self, replica: Replica) -> None:
        """Count this node's own pre-vote for the next term, and request the others."""
        replica.counters["pre_campaigns"] += 1
        self._votes = {replica.identity.node_id: True}
        self.election_deadline_ms = replica.election_deadline()
        self._ask_again_ms = 0
        self._request = PreVote(replica.log.last_id, Term(replica.term + 1), replica.now_ms)
        self._ask(replica)

    @property
    def deadline_ms(self) -> int:
        """The time of the next retransmission or election timeout."""
        return min(self._ask_again_ms, self.election_deadline_ms)

    def on_deadline(self, replica: Replica) -> bool:
        """Retransmit the requests, or return True if this attempt has timed out."""
        if replica.now_ms >= self.election_deadline_ms:
            return True
        self._ask(replica)
        return False

    def on_reply(self, replica: Replica, message: Message, reply: PreVoteReply) -> VoteResult:
        """Count a reply to this attempt, if it comes from a voter."""
        asked = (self._request.term, self._request.round)
        if message.sender in replica.voters and (reply.term, reply.round) == asked:
            self._votes[message.sender] = reply.granted
        else:
            replica.counters["stale"] += 1
        return joint_vote_result(replica.halves, self._votes)

    def _ask(self, replica: Replica) -> None:
        self._ask_again_ms = replica.now_ms + replica.options.heartbeat_interval_ms
        for peer in replica.voters:
            if peer not in self._votes:
                replica.reveal_term(peer, self._request)
