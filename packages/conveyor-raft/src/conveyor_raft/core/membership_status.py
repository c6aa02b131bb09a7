"""A node's own membership status, and how a removed node learns of its removal.

A node that was removed while it was unavailable gets no more messages from the leader. Without this
module it would campaign forever, and its callers would wait forever.

Invariants:

* A node that requests a vote or a read gets `NotMember` instead of a reply, if a committed
  configuration excludes it and its log is not more up to date. Its term is not adopted, so it
  cannot depose the leader. A node with a more up-to-date log may know a newer configuration.
* `NotMember` carries the last entry of the sender's log. The recipient ignores it if it has a newer
  configuration, which means that it was added again. Newer means a later term, or a higher index in
  the same term. An older configuration that is missing from the sender's log was never committed,
  whatever its index.
* The notice changes no durable state. The recipient still replies and replicates, but stops
  campaigning and fails its pending requests. It could not have been elected, because a quorum has
  an entry that it lacks. A later configuration that includes it reverses all this.
* A node that finds its committed removal in its own log behaves in the same way.
"""

from __future__ import annotations

from conveyor_raft.core.messages import Message, NotMember, PreVote, ReadRequest, RequestVote
from conveyor_raft.core.replica import Replica
from conveyor_raft.core.types import MembershipStatus

_GUEST_ELECTIONS = 2
"""The number of election timeouts for which to stay connected to a notified non-member."""


def standing_of(replica: Replica) -> MembershipStatus:
    """Return this node's status in the latest possible configuration that includes it."""
    for membership in replica.possible_configurations():
        if membership.names(replica.identity):
            votes = replica.identity.node_id in membership.electors
            return MembershipStatus.VOTER if votes else MembershipStatus.LEARNER
    return MembershipStatus.REMOVED if replica.has_belonged else MembershipStatus.STRANGER


def turns_away(replica: Replica, message: Message) -> bool:
    """Reply `NotMember` to a request from a removed node, and return whether it did."""
    body = message.body
    if not isinstance(body, RequestVote | PreVote | ReadRequest):
        return False
    configurations, sender = replica.configurations, message.sender
    membership, since = configurations.active, configurations.active_since
    if membership is None or membership.get(sender) is not None or since > replica.commit_index:
        return False
    if not isinstance(body, ReadRequest) and body.last.is_newer(replica.log.last_id):
        return False
    former = configurations.former.get(sender)
    if former is not None:
        timeout_ms = replica.options.election_timeout_max_ms * _GUEST_ELECTIONS
        replica.notified_nonmembers[sender] = former, replica.now_ms + timeout_ms
    replica.counters["strangers_told"] += 1
    replica.reveal_term(sender, NotMember(replica.log.last_id))
    return True


def is_dismissed_by(replica: Replica, notice: NotMember) -> bool:
    """Record a `NotMember` notice, and return whether this node is now a non-member."""
    if replica.outside_through is None or notice.last.is_newer(replica.outside_through):
        replica.outside_through = notice.last
    return standing_of(replica) in {MembershipStatus.REMOVED, MembershipStatus.STRANGER}
