"""Leadership transfer: the choice of target, rejected requests and outcomes."""

import pytest

from conveyor_raft.core.change import MembershipChange
from conveyor_raft.core.messages import (
    AppendAck,
    AppendEntries,
    Heartbeat,
    HeartbeatReply,
    RequestVote,
    TermNotice,
    TimeoutNow,
)
from conveyor_raft.core.types import (
    LogId,
    Member,
    NotTransferred,
    RaftRole,
    Refused,
    RefusedReason,
    Transferred,
)


@pytest.fixture
def leader(harness):
    """The leader of term 2, with follower 2 up to date and follower 3 unmatched."""
    node = harness(check_quorum=True)
    node.lead()
    node.flush()
    node.hear(2, 2, AppendAck(1, 2))
    node.core.on_applied(1)
    node.take()
    node.core.on_applied(2)
    node.bodies()
    return node


def acknowledge(node, *peers):
    """Have the peers respond to a heartbeat and acknowledge the whole log."""
    for peer in peers:
        session = node.core.progress[peer].session
        node.hear(peer, node.core.term, HeartbeatReply(session))
        node.hear(peer, node.core.term, AppendAck(session, node.core.last_id.index))


def asked(node):
    return [m.to for m in node.sent if isinstance(m.body, TimeoutNow)]


def test_an_up_to_date_target_is_asked_at_once(leader):
    """An up-to-date follower is the default target, and is sent TimeoutNow at once."""
    assert leader.core.transfer(token=7) == 2
    leader.take()
    assert asked(leader) == [2]
    assert leader.core.transfer_target == 2


def test_a_lagging_target_is_brought_up_first(leader):
    """A lagging target is sent TimeoutNow only once it has stored the whole log."""
    assert leader.core.transfer(3, token=7) == 3
    leader.take()
    leader.hear(3, 2, AppendAck(2, 1))
    assert asked(leader) == []
    leader.hear(3, 2, AppendAck(2, 2))
    assert asked(leader) == [3]


def test_proposals_and_reads_are_refused_with_the_target_as_hint(leader):
    """Proposals and reads are rejected from the start of a transfer, naming the target."""
    leader.core.transfer(3, token=7)
    last = leader.core.last_id
    for refused in (
        leader.core.propose([b"a"], wall_ms=0, token=1),
        leader.core.read(token=2),
        leader.core.read(token=3, lease=True),
        leader.core.transfer(2, token=4),
    ):
        assert refused == Refused(RefusedReason.TRANSFERRING, 3, 2)
    assert leader.core.last_id == last


def test_the_membership_does_not_move_either(leader):
    """The leader leaves a joint configuration only after the transfer has failed.

    Otherwise the target would lack the new entry.
    """
    core = leader.core
    four = tuple(Member(node, f"node-{node}:1") for node in (4, 5))
    core.change_membership(MembershipChange(add=four), token=5)
    leader.take()
    leader.flush()
    acknowledge(leader, 2, 3, 4, 5)
    core.change_membership(MembershipChange(promote=(4, 5), remove=(2, 3)), token=6)
    acknowledge(leader, 4, 5)
    assert core.membership.joint
    leader.flush()
    joint = core.last_id
    assert core.transfer(4, token=7) == 4
    acknowledge(leader, 2, 3, 4, 5)
    assert asked(leader) == [4]
    assert core.commit_index == joint.index
    assert core.last_id == joint
    while core.transfer_target is not None:
        acknowledge(leader, 2, 3, 4, 5)
        leader.expire()
    leader.take()
    assert not core.membership.joint
    assert core.last_id.index == joint.index + 1


def test_it_is_done_when_the_target_leads(leader):
    """A transfer succeeds when this node hears from the target as leader."""
    leader.core.transfer(token=7)
    leader.take()
    leader.hear(2, 3, RequestVote(LogId(2, 2), forced=True))
    assert leader.core.role is RaftRole.FOLLOWER
    out = leader.hear(2, 3, Heartbeat(1, 2))
    assert out.transfers == [(7, Transferred(2, 3))]
    assert leader.core.transfer_target is None


def test_another_winner_is_a_failure_that_names_it(leader):
    """A transfer fails if another node is elected, and the reason names that node."""
    leader.core.transfer(2, token=7)
    leader.take()
    ((token, outcome),) = leader.hear(3, 3, Heartbeat(1, 0)).transfers
    assert (token, type(outcome)) == (7, NotTransferred)
    assert "node 3 was elected" in outcome.reason


def test_a_dead_target_costs_one_election_timeout(leader):
    """A transfer to a dead target times out, and the leader accepts proposals again."""
    leader.core.transfer(3, token=7)
    outs = [leader.take()]
    for _ in range(6):
        leader.hear(2, 2, HeartbeatReply(1, 0))
        outs.append(leader.tick(50))
    ((token, outcome),) = [end for out in outs for end in out.transfers]
    assert (token, type(outcome)) == (7, NotTransferred)
    assert leader.core.role is RaftRole.LEADER
    assert not isinstance(leader.core.propose([b"a"], wall_ms=0, token=1), Refused)


def test_nobody_leading_afterwards_ends_it_too(leader):
    """A transfer ends even if the target raises the term and then falls silent."""
    leader.core.transfer(token=7)
    leader.take()
    leader.hear(2, 3, TermNotice())
    outs = [leader.expire() for _ in range(10)]
    assert [token for out in outs for token, _ in out.transfers] == [7]


def test_a_lost_request_is_repeated(leader):
    """TimeoutNow is repeated with every heartbeat until the transfer ends."""
    leader.core.transfer(token=7)
    leader.take()
    leader.tick(50)
    leader.tick(50)
    assert asked(leader) == [2, 2, 2]


def test_a_failed_disk_ends_it(leader):
    """A failed write ends the transfer and reports it to the caller."""
    leader.core.transfer(token=7)
    leader.core.on_write_failed(3)
    assert [token for token, _ in leader.take().transfers] == [7]


@pytest.mark.parametrize("target", [1, 9])
def test_the_target_must_be_another_voter(target, leader):
    refused = leader.core.transfer(target, token=7)
    assert refused.reason is RefusedReason.NO_TARGET


def test_only_a_leader_hands_over(harness):
    """A follower, a sole voter and a failed node each reject a transfer with their reason."""
    node = harness()
    node.hear(2, 1, Heartbeat(1, 0))
    assert node.core.transfer(token=7) == Refused(RefusedReason.NOT_LEADER, 2, 1)
    alone = harness(1)
    alone.take()
    alone.flush()
    assert alone.core.transfer(token=7).reason is RefusedReason.NO_TARGET
    alone.core.on_write_failed(2)
    assert alone.core.transfer(token=7).reason is RefusedReason.FAILED


class TestTarget:
    """How the target handles TimeoutNow."""

    def test_it_campaigns_at_once_without_asking(self, harness):
        """The target skips the pre-vote and sends forced vote requests."""
        node = harness(pre_vote=True, check_quorum=True)
        node.hear(2, 1, Heartbeat(1, 0))
        node.hear(2, 1, TimeoutNow())
        assert (node.core.role, node.core.term) == (RaftRole.CANDIDATE, 2)
        node.bodies()
        node.flush()
        assert node.bodies() == [RequestVote(LogId(1, 1), forced=True)] * 2

    def test_the_exception_holds_for_one_term(self, harness):
        """A target that does not win returns to using pre-votes."""
        node = harness(pre_vote=True, check_quorum=True)
        node.hear(2, 1, TimeoutNow())
        node.flush()
        node.bodies()
        while node.core.role is RaftRole.CANDIDATE:
            node.expire()
        assert (node.core.role, node.core.term) == (RaftRole.PRE_CANDIDATE, 2)

    def test_a_stale_request_is_nothing(self, harness):
        """TimeoutNow from an older term is ignored."""
        node = harness(term=5)
        node.hear(2, 4, TimeoutNow())
        assert (node.core.role, node.core.term) == (RaftRole.FOLLOWER, 5)

    def test_nobody_else_may_ask(self, harness):
        """TimeoutNow is accepted only from the node's current leader."""
        node = harness()
        node.hear(2, 1, Heartbeat(1, 0))
        node.hear(3, 1, TimeoutNow())
        assert node.core.role is RaftRole.FOLLOWER

    def test_not_before_its_log_is_durable(self, harness, frame):
        """TimeoutNow is ignored until the target's log is durable."""
        node = harness()
        node.hear(2, 1, AppendEntries(1, LogId(1, 1), 0, (frame(2, 1),)))
        node.hear(2, 1, TimeoutNow())
        assert node.core.role is RaftRole.FOLLOWER
        node.flush()
        node.hear(2, 1, TimeoutNow())
        assert node.core.role is RaftRole.CANDIDATE
