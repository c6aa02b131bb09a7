"""What a node is to its cluster, as far as it knows, and how a node learns that it is nothing more.

What for: a node that was removed while it was away would campaign for ever, and whoever waits on it
would wait for ever, because nobody sends it anything any more: the leader has long given it up.

Rules kept:

* Who asks for a vote or for a read, is no member by a committed configuration, and holds no log
  that goes further than the one here, is told so instead of being answered. Its term is not
  entered, so it deposes nobody. One whose log does go further may know of a newer configuration.
* What it is told names the end of the log that knows nothing of it. A node that has a newer
  configuration (it was added again) is not impressed; newer is what a later leader appended, or the
  same one later. An older one that is missing in that log was never committed, whatever its index.
* Being told changes nothing that is durable, no term and no vote: such a node answers and
  replicates as ever, but it stops campaigning and lets nobody wait. It could not have been elected:
  a quorum holds the entry that it lacks. A later configuration that names it ends all this.
* A node that learns its removal from its own log is no different, once that is committed.
"""

from __future__ import annotations

from conveyor_raft.core.messages import Message, NotMember, PreVote, ReadRequest, RequestVote
from conveyor_raft.core.replica import Replica
from conveyor_raft.core.types import MembershipStatus

_GUEST_ELECTIONS = 2
"""For how many election timeouts the connection to somebody who was told is kept."""


def standing_of(replica: Replica) -> MembershipStatus:
    """Return what this node is by the newest configuration that names it and may be in force."""
    for membership in replica.possible_configurations():
        if membership.names(replica.identity):
            votes = replica.identity.node_id in membership.electors
            return MembershipStatus.VOTER if votes else MembershipStatus.LEARNER
    return MembershipStatus.REMOVED if replica.has_belonged else MembershipStatus.STRANGER


def turns_away(replica: Replica, message: Message) -> bool:
    """Whether this is a request of somebody who is no member any more, and who is told so now."""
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
    """Take note of what this node was told; tell whether it is no member by all that it knows."""
    if replica.outside_through is None or notice.last.is_newer(replica.outside_through):
        replica.outside_through = notice.last
    return standing_of(replica) in {MembershipStatus.REMOVED, MembershipStatus.STRANGER}
