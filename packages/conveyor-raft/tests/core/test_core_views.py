"""The core's observable state, including the members that its driver must connect to."""

import pytest

from conveyor_raft.core.change import MembershipChange
from conveyor_raft.core.loading import LoadedState
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import AppendAck, AppendEntries, HeartbeatReply, TermNotice
from conveyor_raft.core.types import (
    LogId,
    Member,
    NodeId,
    RaftRole,
    Refused,
    RefusedReason,
    Unknown,
)


@pytest.fixture
def leader(harness):
    """Node 1 as leader of three, with an entry of its term committed."""
    node = harness(3)
    node.lead()
    node.flush()
    node.hear(2, 2, AppendAck(1, 2))
    node.hear(3, 2, AppendAck(2, 2))
    return node


def ids(members):
    return [member.node_id for member in members]


def test_whom_to_be_connected_with(leader, harness):
    """Contacts are all members, plus removed ones that are still departing."""
    assert ids(leader.core.contacts) == [1, 2, 3]
    leader.core.change_membership(MembershipChange(remove=(NodeId(3),)), token=1)
    leader.take()
    assert leader.core.membership.voters == (1, 2)
    assert ids(leader.core.contacts) == [1, 2, 3]
    assert ids(leader.core.departing) == [3]
    assert harness(loaded=LoadedState()).core.contacts == ()


def test_a_follower_keeps_the_configuration_that_may_come_back(harness, membership):
    """A follower keeps its old contacts until the new configuration is committed."""
    node = harness(3)
    node.hear(2, 2, AppendEntries(1, LogId(1, 1), 1, ()))
    newer = membership(2)
    frames = harness(2).core.frames(1, 1)
    frame = frames[0].build(2, 2, 0, frames[0].kind, [newer.encode()])
    node.hear(2, 2, AppendEntries(1, LogId(1, 1), 1, (frame,)))
    assert node.core.membership.voters == (1, 2)
    assert ids(node.core.contacts) == [1, 2, 3]
    assert node.core.departing == ()
    node.hear(2, 2, AppendEntries(1, LogId(2, 2), 2, ()))
    assert ids(node.core.contacts) == [1, 2]


def test_what_is_durable_is_seen(leader):
    """`durable_index` advances only when the write completes."""
    leader.core.propose([b"a"], wall_ms=0, token=3)
    leader.take()
    assert (leader.core.durable_index, leader.core.last_id.index) == (2, 3)
    leader.flush()
    assert leader.core.durable_index == 3


def test_a_failed_node_changes_nothing(leader):
    """A failed node rejects a membership change and names no leader."""
    leader.core.on_write_failed(9)
    answer = leader.core.change_membership(MembershipChange(remove=(NodeId(3),)), token=1)
    assert answer == Refused(RefusedReason.FAILED, None, 2)


def test_nothing_changes_while_the_office_is_handed_over(leader):
    """During a leadership transfer, a change is rejected with the target as the hint."""
    assert leader.core.transfer(NodeId(2), token=4) == 2
    answer = leader.core.change_membership(MembershipChange(remove=(NodeId(3),)), token=5)
    assert answer == Refused(RefusedReason.TRANSFERRING, NodeId(2), 2)


def test_the_loss_of_office_in_a_joint_configuration_is_an_unknown_outcome(harness):
    """Losing leadership in a joint configuration is Unknown, as a successor may finish it."""
    node = harness(3)
    node.lead()
    node.flush()
    for peer in (2, 3):
        node.hear(peer, 2, AppendAck(peer - 1, 2))
    add = tuple(Member(NodeId(own), f"node-{own}:1") for own in (4, 5))
    node.core.change_membership(MembershipChange(add=add), token=1)
    node.take()
    node.flush()
    for peer in (2, 3):
        node.hear(peer, 2, AppendAck(peer - 1, 3))
    node.core.change_membership(MembershipChange(promote=(NodeId(4), NodeId(5))), token=2)
    node.take()
    for session, peer in ((3, 4), (4, 5)):
        node.hear(peer, 2, AppendAck(session, 3))
        node.hear(peer, 2, HeartbeatReply(session))
    assert node.core.membership.joint
    node.hear(2, 9, TermNotice())
    outcomes = dict(ended for out in node.outputs for ended in out.finished)
    assert isinstance(outcomes[2], Unknown)


@pytest.mark.parametrize(
    "parts",
    [
        {"learners": (1, 2, 3)},
        {"learners": (9,)},
        {"leaving": (3,)},
        {"learners": (3,), "outgoing": (1, 3), "leaving": (3,)},
    ],
)
def test_a_membership_does_not_contradict_itself(membership, parts):
    """A membership without voters, or with inconsistent roles, is rejected."""
    with pytest.raises(ValueError, match="contradict each other"):
        Membership(membership(3).members, **parts)


def test_how_long_a_leader_leads_if_it_hears_nobody(harness):
    """A leader steps down one maximum election timeout after it last heard from a quorum."""
    node = harness(3, check_quorum=True)
    node.lead()
    node.flush()
    elected = node.now_ms
    assert node.core.contact_ms == elected
    assert node.core.reach_until_ms == elected + 300
    node.tick(10)
    node.hear(2, 2, AppendAck(1, 2))
    assert node.core.contact_ms == elected + 10
    end = elected + 10 + 300
    assert node.core.reach_until_ms == end
    while node.core.role is RaftRole.LEADER:
        node.expire()
        assert node.now_ms <= end + 1
    assert node.now_ms == end + 1
    assert node.core.reach_until_ms is None


def test_a_leader_that_needs_no_quorum_leads_for_ever(leader, harness):
    """Without `check_quorum` a leader has no deadline; a follower tracks its last contact."""
    assert leader.core.reach_until_ms is None
    follower = harness(3)
    assert follower.core.contact_ms is None
    follower.tick(7)
    follower.hear(2, 1, AppendEntries(1, LogId(1, 1), 1, ()))
    assert follower.core.contact_ms == 7
