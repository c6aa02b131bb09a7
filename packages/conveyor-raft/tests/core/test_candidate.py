import pytest

from conveyor_raft.core.messages import AppendEntries, Heartbeat, RequestVote, TermNotice, VoteReply
from conveyor_raft.core.types import LogId, RaftRole


def test_requests_leave_after_the_own_vote_is_durable(harness):
    """Vote requests wait for the candidate's own vote, so a crash cannot cause a second one."""
    node = harness()
    out = node.expire()
    assert out.messages == []
    assert out.write.hard_state == (2, 1)
    assert [m.to for _, m in out.messages_after] == [2, 3]
    node.flush()
    assert node.bodies() == [RequestVote(LogId(1, 1))] * 2


def test_voters_are_counted_not_messages(harness):
    """A duplicate vote counts once, and a non-member's vote does not count."""
    node = harness(5)
    node.expire()
    node.flush()
    for _ in range(3):
        node.hear(2, 2, VoteReply(True))
    for stranger in (7, 8, 9):
        node.hear(stranger, 2, VoteReply(True))
    assert node.core.role is RaftRole.CANDIDATE
    node.hear(3, 2, VoteReply(True))
    assert node.core.role is RaftRole.LEADER


def test_a_lost_request_is_repeated_within_the_term(harness):
    """A vote request is repeated only to voters that have not responded."""
    node = harness()
    node.expire()
    node.flush()
    node.bodies()
    node.hear(2, 2, VoteReply(False))
    node.tick(50)
    assert [(m.to, m.term) for m in node.sent] == [(3, 2)]


def test_late_grants_elect_nobody(harness):
    """Votes of term 2 that arrive in term 7 are ignored."""
    node = harness()
    node.expire()
    node.flush()
    node.hear(2, 7, Heartbeat(1, 0))
    for voter in (2, 3):
        node.hear(voter, 2, VoteReply(True))
    assert node.core.role is RaftRole.FOLLOWER
    assert (node.core.term, node.core.leader_id) == (7, 2)


def test_grants_of_the_election_before_are_nothing(harness):
    """A candidate does not count votes from its previous election."""
    node = harness()
    node.expire()
    node.flush()
    while node.core.term == 2:
        node.expire()
    node.flush()
    assert (node.core.role, node.core.term) == (RaftRole.CANDIDATE, 3)
    for voter in (2, 3):
        node.hear(voter, 2, VoteReply(True))
    assert node.core.role is RaftRole.CANDIDATE
    node.hear(2, 3, VoteReply(True))
    assert node.core.role is RaftRole.LEADER


def test_a_leader_of_the_same_term_ends_the_candidacy(harness):
    node = harness()
    node.expire()
    node.hear(3, 2, AppendEntries(1, LogId(1, 1), 0, ()))
    assert (node.core.role, node.core.leader_id) == (RaftRole.FOLLOWER, 3)
    assert node.core.voted_for == 1


def test_an_election_without_result_is_followed_by_another(harness):
    node = harness()
    node.expire()
    node.flush()
    for _ in range(10):
        node.expire()
    assert node.core.role is RaftRole.CANDIDATE
    assert node.core.term == 3


def test_a_slow_disk_begins_no_second_election(harness):
    """A candidate starts no new term while its own vote is not yet durable."""
    node = harness()
    node.expire()
    for _ in range(50):
        node.expire()
    assert (node.core.role, node.core.term) == (RaftRole.CANDIDATE, 2)
    node.flush()
    node.hear(2, 2, VoteReply(True))
    assert node.core.role is RaftRole.LEADER


@pytest.mark.parametrize("nodes", [1, 2, 4])
def test_small_and_even_clusters_elect(nodes, harness):
    """Clusters of one, two and four voters elect a leader."""
    node = harness(nodes)
    if nodes == 1:
        assert node.core.next_deadline == 0
        node.take()
        assert node.core.role is RaftRole.CANDIDATE
        assert node.bodies() == []
        node.flush()
    else:
        node.lead()
    assert node.core.role is RaftRole.LEADER


def test_a_newer_term_in_any_answer_ends_the_candidacy(harness):
    node = harness()
    node.expire()
    out = node.hear(2, 9, TermNotice())
    assert (node.core.role, node.core.term, node.core.voted_for) == (RaftRole.FOLLOWER, 9, None)
    assert out.write.hard_state == (9, None)


def test_timeouts_are_drawn_anew(harness):
    """Election timeouts are randomized each time, so nodes do not stay in lockstep."""
    draws = set()
    node = harness()
    for _ in range(8):
        draws.add(node.core.next_deadline - node.now_ms)
        node.hear(2, 1, Heartbeat(1, 0))
    assert len(draws) > 4
    assert all(150 <= draw <= 300 for draw in draws)
