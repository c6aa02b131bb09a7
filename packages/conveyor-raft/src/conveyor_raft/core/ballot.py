"""The voting rules, which apply in every role (Raft §5.2, §5.4.1).

Invariants:

* A node casts one vote per term, and the vote is durable before the reply is sent. A repeated
  request gets the same reply.
* It never votes for a candidate whose log is less up to date than its own.
* A candidate that is not a voter in the local configuration gets a vote only if its log is strictly
  more up to date, because an entry that is missing here may have made it a voter. A removed node
  gets none.
* A learner votes if it is asked, because the candidate may know of its promotion.
* A node that may have lost acknowledged data does not vote (`suspicion`).

A pre-vote reply says how the node would vote and changes no state. The leader, and a node that has
recently heard from it (`Replica.sticks_to_leader_against`), deny pre-votes. They do not even adopt
a candidate's term unless the leader requested the election, so a leader that reaches a majority is
never deposed.
"""

from __future__ import annotations

from conveyor_raft.core.messages import Message, PreVote, PreVoteReply, RequestVote, VoteReply
from conveyor_raft.core.replica import Replica
from conveyor_raft.core.types import LogId, NodeId


def at_least_as_complete(candidate: LogId, own: LogId) -> bool:
    """Return whether the candidate's log is at least as up to date as this node's."""
    return not own.is_newer(candidate)


def eligible(replica: Replica, candidate: NodeId, last: LogId) -> bool:
    """Return whether a candidate whose log ends at `last` may become leader."""
    own = replica.log.last_id
    return at_least_as_complete(last, own) and (last != own or candidate in replica.voters)


def answer(replica: Replica, message: Message, request: RequestVote) -> bool:
    """Reply to a vote request of the current term, and return whether it was granted."""
    free = not replica.is_suspect and replica.voted_for in {None, message.sender}
    granted = free and eligible(replica, message.sender, request.last)
    if granted:
        replica.adopt(replica.term, message.sender)
    replica.promise(message.sender, VoteReply(granted))
    return granted


def answer_pre_vote(replica: Replica, message: Message, request: PreVote, *, leads: bool) -> None:
    """Reply whether the sender would get this node's vote in the proposed term."""
    granted = (
        request.term > replica.term
        and not leads
        and not replica.is_suspect
        and not replica.sticks_to_leader_against(message.sender)
        and eligible(replica, message.sender, request.last)
    )
    replica.reveal_term(message.sender, PreVoteReply(granted, request.term, request.round))


def is_unwelcome(replica: Replica, message: Message, request: RequestVote, *, leads: bool) -> bool:
    """Return whether the candidate would depose an active leader, including this node."""
    return (
        replica.options.check_quorum
        and not request.forced
        and (leads or replica.sticks_to_leader_against(message.sender))
    )
