"""Pre-vote, leader stickiness and check-quorum prevent disruptive elections."""

import pytest

from conveyor_raft.core.messages import (
    AppendAck,
    AppendEntries,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    PreVote,
    PreVoteReply,
    RequestVote,
    SnapshotMeta,
    TermNotice,
    VoteReply,
)
from conveyor_raft.core.options import CoreOptions
from conveyor_raft.core.types import LogId, RaftRole

ON = {"pre_vote": True, "check_quorum": True}
EQUAL = LogId(1, 1)


@pytest.fixture
def node(harness):
    """Node 1 of three, with the default options."""
    return harness(**ON)


@pytest.fixture
def leader(harness):
    """The leader of term 2 among three nodes, with check-quorum but without pre-vote."""
    node = harness(check_quorum=True)
    node.lead()
    node.flush()
    node.bodies()
    return node


class TestPreVote:
    """The pre-vote phase of a would-be candidate."""

    def test_nothing_changes_however_often_it_asks(self, node):
        """A partitioned node keeps its term and vote, and writes nothing."""
        for _ in range(100):
            out = node.expire()
            assert out.write is None
        assert node.core.role is RaftRole.PRE_CANDIDATE
        assert (node.core.term, node.core.voted_for, node.core.leader_id) == (1, None, None)

    def test_a_majority_that_would_is_followed_by_the_election(self, node):
        """A pre-vote is sent at once, and a majority of grants starts the real election."""
        node.expire()
        (asked, _) = node.bodies()
        assert asked == PreVote(EQUAL, 2, node.now_ms)
        out = node.hear(2, 1, PreVoteReply(True, 2, asked.round))
        assert node.core.role is RaftRole.CANDIDATE
        assert out.write.hard_state == (2, 1)
        assert [m.body for _, m in out.messages_after] == [RequestVote(EQUAL)] * 2

    def test_voters_are_counted_not_messages(self, harness):
        """Duplicates, non-members and responses to other rounds do not add to the count."""
        node = harness(5, **ON)
        node.expire()
        asked = node.bodies()[0]
        for sender in (2, 2, 2, 8, 9):
            node.hear(sender, 1, PreVoteReply(True, 2, asked.round))
        node.hear(3, 1, PreVoteReply(True, 2, asked.round - 1))
        node.hear(3, 1, PreVoteReply(True, 3, asked.round))
        assert node.core.role is RaftRole.PRE_CANDIDATE
        node.hear(4, 1, PreVoteReply(True, 2, asked.round))
        assert node.core.role is RaftRole.CANDIDATE

    def test_late_answers_begin_no_campaign(self, node):
        """Responses to a finished pre-vote round are ignored."""
        node.expire()
        first = node.bodies()[0]
        node.hear(2, 1, PreVoteReply(True, 2, first.round))
        node.flush()
        node.hear(2, 2, VoteReply(True))
        assert node.core.role is RaftRole.LEADER
        node.hear(3, 1, PreVoteReply(True, 2, first.round))
        assert (node.core.role, node.core.term) == (RaftRole.LEADER, 2)

    def test_an_answer_from_an_older_term_counts(self, harness, frame):
        """A grant from a node in an older term counts toward the majority."""
        node = harness(frames=[frame(2, 7, "a")], **ON)
        node.expire()
        asked = node.bodies()[0]
        node.hear(2, 3, PreVoteReply(True, 8, asked.round))
        assert (node.core.role, node.core.term) == (RaftRole.CANDIDATE, 8)

    def test_a_refusal_from_a_newer_term_is_obeyed(self, node):
        """A rejection from a newer term is adopted, and the next pre-vote asks for a later one."""
        node.expire()
        asked = node.bodies()[0]
        node.hear(2, 5, PreVoteReply(False, 2, asked.round))
        assert (node.core.role, node.core.term) == (RaftRole.FOLLOWER, 5)
        assert node.core.voted_for is None
        node.flush()
        node.expire()
        assert node.bodies()[-1].term == 6

    def test_a_majority_of_refusals_ends_the_attempt(self, node):
        node.expire()
        asked = node.bodies()[0]
        for sender in (2, 3):
            node.hear(sender, 1, PreVoteReply(False, 2, asked.round))
        assert node.core.role is RaftRole.FOLLOWER

    def test_a_leader_ends_the_attempt(self, node):
        """A heartbeat returns a pre-candidate to follower."""
        node.expire()
        node.hear(3, 1, Heartbeat(1, 0))
        assert (node.core.role, node.core.leader_id) == (RaftRole.FOLLOWER, 3)

    def test_a_lost_question_is_repeated(self, node):
        node.expire()
        node.bodies()
        node.tick(50)
        assert len(node.bodies()) == 2

    def test_newer_term_against_longer_log(self, harness, frame):
        """Two nodes elect a leader when the one with the newer term has the shorter log."""
        newer = harness(frames=[], term=5, **ON)
        longer = harness(frames=[frame(2, 1, "a", "b")], node_id=2, **ON)
        both = {1: newer, 2: longer}
        for _ in range(20):
            for name, node in both.items():
                node.flush()
                node.expire()
                for message in node.sent:
                    if message.to in both:
                        both[message.to].hear(name, message.term, message.body)
                node.sent.clear()
            if longer.core.role is RaftRole.LEADER:
                break
        assert longer.core.role is RaftRole.LEADER
        assert longer.core.term == 6

    def test_a_sole_voter_asks_nobody(self, harness):
        """A sole voter becomes leader without a pre-vote."""
        node = harness(1, **ON)
        node.take()
        node.flush()
        assert node.core.role is RaftRole.LEADER


class TestAnswers:
    """How a node responds to a pre-vote."""

    @pytest.mark.parametrize(
        ("last", "term", "granted"),
        [
            (EQUAL, 2, True),
            (LogId(9, 2), 3, True),
            (LogId(0, 0), 2, False),
            (EQUAL, 1, False),
        ],
    )
    def test_it_would_vote_as_it_votes(self, last, term, granted, node):
        """A pre-vote is granted for an up-to-date log and a newer term."""
        node.hear(2, 1, PreVote(last, term, 7))
        assert node.bodies() == [PreVoteReply(granted, term, 7)]
        assert (node.core.term, node.core.voted_for) == (1, None)

    def test_asking_from_a_newer_term_does_not_spread_it(self, node):
        """A pre-vote from a newer term does not change the receiver's term."""
        node.hear(2, 8, PreVote(EQUAL, 9, 7))
        assert node.core.term == 1
        assert node.bodies() == [PreVoteReply(True, 9, 7)]

    def test_an_answer_renews_no_patience(self, node):
        """A pre-vote does not reset the election timer, so it cannot block elections."""
        before = node.core.next_deadline
        node.tick(100)
        node.hear(2, 1, PreVote(EQUAL, 2, 7))
        assert node.core.next_deadline == before

    def test_while_the_leader_is_heard_the_answer_is_no(self, node):
        """While the leader is live, only the leader itself is granted a pre-vote."""
        node.hear(2, 1, Heartbeat(1, 0))
        node.bodies()
        node.tick(149)
        node.hear(3, 1, PreVote(EQUAL, 2, 7))
        node.hear(2, 1, PreVote(EQUAL, 2, 8))
        assert node.bodies() == [PreVoteReply(False, 2, 7), PreVoteReply(True, 2, 8)]
        node.tick(1)
        node.hear(3, 1, PreVote(EQUAL, 2, 9))
        assert node.bodies()[-1] == PreVoteReply(True, 2, 9)

    def test_a_leader_says_no(self, leader):
        """A leader rejects a pre-vote and keeps its role and term."""
        leader.hear(2, 2, PreVote(LogId(9, 2), 3, 7))
        assert leader.bodies() == [PreVoteReply(False, 3, 7)]
        assert (leader.core.role, leader.core.term) == (RaftRole.LEADER, 2)


class TestLoyalty:
    """Leader stickiness: no candidate is elected while the leader is live."""

    def test_a_fresh_follower_does_not_hear_candidates(self, node):
        """A follower ignores vote requests for the minimum timeout after hearing its leader."""
        node.hear(2, 1, AppendEntries(1, EQUAL, 0, ()))
        node.bodies()
        node.tick(149)
        node.hear(3, 2, RequestVote(EQUAL))
        assert (node.core.term, node.core.leader_id, node.bodies()) == (1, 2, [])
        assert node.core.statistics()["votes_withheld"] == 1
        node.tick(1)
        node.hear(3, 2, RequestVote(EQUAL))
        node.flush()
        assert node.bodies()[-1] == VoteReply(True)

    def test_it_outlives_the_term(self, node):
        """Learning of a newer term does not end the stickiness that a leader relies on."""
        node.hear(2, 1, Heartbeat(1, 0))
        node.hear(3, 5, TermNotice())
        assert node.core.term == 5
        node.flush()
        node.bodies()
        node.hear(3, 6, RequestVote(EQUAL))
        assert (node.core.term, node.bodies()) == (5, [])

    def test_a_candidate_sent_by_the_leader_is_heard(self, node):
        """A vote request for a leadership transfer bypasses stickiness."""
        node.hear(2, 1, Heartbeat(1, 0))
        node.hear(3, 2, RequestVote(EQUAL, forced=True))
        node.flush()
        assert node.bodies()[-1] == VoteReply(True)

    def test_a_leader_is_loyal_to_itself(self, leader):
        """A leader adopts a newer term from responses, but not from vote requests."""
        leader.hear(3, 5, RequestVote(LogId(9, 4)))
        assert (leader.core.role, leader.core.term) == (RaftRole.LEADER, 2)
        leader.hear(3, 5, TermNotice())
        assert leader.core.term == 5

    def test_without_it_elections_are_the_papers(self, harness):
        """With `check_quorum=False`, a follower accepts vote requests at any time."""
        node = harness()
        node.hear(2, 1, Heartbeat(1, 0))
        node.hear(3, 2, RequestVote(EQUAL))
        assert node.core.term == 2


class TestCheckQuorum:
    """A leader that loses contact with its quorum."""

    def wait(self, node, ms):
        for _ in range(ms // 50):
            node.tick(50)

    def test_it_steps_down_in_its_term(self, leader):
        """The leader steps down after the maximum election timeout and ends its proposals."""
        leader.core.propose([b"a"], wall_ms=0, token=1)
        leader.take()
        self.wait(leader, 300)
        assert leader.core.role is RaftRole.LEADER
        out = leader.tick(50)
        assert (leader.core.role, leader.core.leader_id) == (RaftRole.FOLLOWER, None)
        assert (leader.core.term, leader.core.voted_for) == (2, 1)
        assert [token for token, _ in out.finished] == [1]
        assert leader.core.statistics()["quorums_lost"] == 1

    def test_one_answer_of_three_is_enough(self, leader):
        """One responding follower keeps a leader of three in place; stale responses do not."""
        for _ in range(20):
            self.wait(leader, 200)
            leader.hear(2, 2, HeartbeatReply(1, 1))
        assert leader.core.role is RaftRole.LEADER
        for _ in range(8):
            self.wait(leader, 50)
            leader.hear(2, 2, HeartbeatReply(9, 1))
            leader.hear(3, 1, HeartbeatReply(2, 1))
        assert leader.core.role is RaftRole.FOLLOWER

    def test_any_answer_counts(self, leader):
        """An AppendAck counts as contact, like a heartbeat response."""
        for _ in range(20):
            self.wait(leader, 200)
            leader.hear(3, 2, AppendAck(2, 1))
        assert leader.core.role is RaftRole.LEADER

    def test_a_sole_voter_leads_for_ever(self, harness):
        node = harness(1, **ON)
        node.take()
        node.flush()
        self.wait(node, 5_000)
        assert node.core.role is RaftRole.LEADER

    def test_without_it_the_leader_stays(self, harness):
        """With `check_quorum=False`, an isolated leader does not step down."""
        node = harness()
        node.lead()
        self.wait(node, 5_000)
        assert node.core.role is RaftRole.LEADER


class TestCampaigns:
    """Conditions that delay or prevent a campaign."""

    def test_not_while_the_disk_writes(self, node, frame):
        """A node does not campaign while it is writing the leader's entries."""
        node.hear(2, 1, AppendEntries(1, EQUAL, 0, (frame(2, 1),)))
        for _ in range(5):
            node.expire()
        assert node.core.role is RaftRole.FOLLOWER
        node.flush()
        node.expire()
        assert node.core.role is RaftRole.PRE_CANDIDATE

    def test_not_while_a_snapshot_is_installed(self, node, membership):
        """A node does not campaign until its snapshot is installed."""
        meta = SnapshotMeta(9, 1, 0, membership(3))
        node.hear(2, 1, InstallSnapshot(1, meta))
        node.flush()
        node.expire()
        assert node.core.role is RaftRole.FOLLOWER
        node.core.on_snapshot_installed(meta)
        node.expire()
        assert node.core.role is RaftRole.PRE_CANDIDATE

    def test_not_while_applying_is_far_behind(self, harness, frame):
        """A node that is far behind in applying does not campaign, as it could accept nothing."""
        node = harness(max_uncommitted_entries=3, **ON)
        node.hear(2, 1, AppendEntries(1, EQUAL, 4, (frame(2, 1, "a", "b", "c"),)))
        node.core.on_applied(1)
        assert node.flush().apply == (2, 4)
        node.expire()
        assert node.core.role is RaftRole.FOLLOWER
        assert node.core.statistics()["campaigns_withheld"] == 1
        node.take()
        node.core.on_applied(4)
        node.expire()
        assert node.core.role is RaftRole.PRE_CANDIDATE

    def test_not_while_the_driver_is_strained(self, harness):
        """An overloaded node does not campaign, because it would be a poor leader."""
        node = harness(**ON)
        due_ms = node.core.next_deadline
        node.core.tick(due_ms, strained=True)
        node.take()
        assert node.core.role is RaftRole.FOLLOWER
        assert node.core.statistics()["campaigns_withheld"] == 1
        node.core.tick(node.core.next_deadline)
        node.take()
        assert node.core.role is RaftRole.PRE_CANDIDATE

    def test_priority_is_patience(self, harness):
        """The priority delay is added to the random timeout, and does not affect voting."""
        node = harness(priority_delay_ms=1_000, **ON)
        assert 1_150 <= node.core.next_deadline <= 1_300
        node.hear(2, 1, PreVote(EQUAL, 2, 1))
        assert node.bodies() == [PreVoteReply(True, 2, 1)]

    def test_mixed_settings_elect(self, harness):
        """Nodes with and without pre-vote can elect each other."""
        for one, other in ((True, False), (False, True)):
            node = harness(2, pre_vote=one)
            peer = harness(2, node_id=2, pre_vote=other)
            node.expire()
            for _ in range(4):
                node.flush()
                for message in node.sent:
                    peer.hear(1, message.term, message.body)
                node.sent.clear()
                peer.flush()
                for message in peer.sent:
                    node.hear(2, message.term, message.body)
                peer.sent.clear()
            assert node.core.role is RaftRole.LEADER


def test_options_say_no_to_what_makes_no_sense():
    """A negative priority delay is rejected."""
    with pytest.raises(ValueError, match="priority_delay_ms"):
        CoreOptions(priority_delay_ms=-1)
