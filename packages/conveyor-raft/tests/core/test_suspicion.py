"""Suspect nodes, which may have lost durable state: their restrictions and recovery."""

import pytest

from conveyor_raft.core.loading import LoadedState, first_state
from conveyor_raft.core.messages import (
    AppendAck,
    AppendConflict,
    AppendEntries,
    Heartbeat,
    PreVote,
    ReadReply,
    ReadRequest,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from conveyor_raft.core.types import HardState, LogId, RaftRole


@pytest.fixture
def suspect(harness, membership):
    """A suspect node 1 of three in term 4, with only entry 1 and no vote."""
    frames = first_state(membership(3)).frames
    loaded = LoadedState(HardState(4, None), None, frames, suspect=True)
    return harness(loaded=loaded, pre_vote=True, check_quorum=True)


def question(node):
    """Return the last ReadRequest that the node has sent."""
    return [body for body in node.bodies() if isinstance(body, ReadRequest)][-1]


def catch_up(node, frame, *, commit):
    """Receive entry 2 from leader 2 of term 5, and return the node's ReadRequest."""
    node.hear(2, 5, AppendEntries(1, LogId(1, 1), commit, (frame(2, 4),)))
    node.flush()
    return question(node)


def test_it_votes_for_nobody(suspect):
    """A suspect node grants neither votes nor pre-votes."""
    for sender in (2, 3):
        suspect.hear(sender, 4, PreVote(LogId(9, 4), 5, 1))
        suspect.hear(sender, 5, RequestVote(LogId(9, 4)))
    suspect.flush()
    answers = suspect.bodies()
    assert len(answers) == 4
    assert not any(body.granted for body in answers)
    assert suspect.core.voted_for is None


def test_it_never_campaigns(suspect):
    """A suspect node campaigns neither on a timeout nor on TimeoutNow."""
    for _ in range(50):
        suspect.expire()
    suspect.hear(2, 4, TimeoutNow())
    assert (suspect.core.role, suspect.core.term) == (RaftRole.FOLLOWER, 4)
    assert suspect.bodies() == []


def test_it_takes_entries_and_acknowledges_what_it_has(suspect, frame):
    """A suspect node replicates new entries like any follower."""
    suspect.hear(2, 5, AppendEntries(1, LogId(1, 1), 1, (frame(2, 4),)))
    suspect.flush()
    assert AppendAck(1, 2) in suspect.bodies()
    assert suspect.core.is_suspect


def test_it_believes_no_commit_index_beyond_what_was_proved(suspect, frame):
    """A suspect node commits only matched entries, as the leader's match index may be stale."""
    suspect.hear(2, 5, Heartbeat(1, 40))
    assert suspect.core.commit_index == 0
    suspect.hear(2, 5, AppendEntries(2, LogId(1, 1), 0, (frame(2, 4),)))
    suspect.hear(2, 5, Heartbeat(2, 40))
    assert suspect.core.commit_index == 2


def test_what_was_proved_outlives_a_silence_of_the_leader(suspect, frame):
    """The matched prefix is kept across a timeout, since an idle leader resends no entries."""
    suspect.hear(2, 5, AppendEntries(1, LogId(1, 1), 0, (frame(2, 4),)))
    suspect.expire()
    assert suspect.core.leader_id is None
    suspect.hear(2, 5, Heartbeat(1, 2))
    assert (suspect.core.leader_id, suspect.core.commit_index) == (2, 2)


def test_it_is_trusted_when_it_has_caught_up(suspect, frame):
    """A node recovers once the read index that it requested is committed and durable."""
    asked = catch_up(suspect, frame, commit=2)
    assert asked.suspect
    assert not suspect.hear(2, 5, ReadReply(asked.batch + 1, 0)).recovered
    assert suspect.core.is_suspect
    assert not suspect.hear(2, 5, ReadReply(asked.batch, 2)).recovered
    assert suspect.core.is_suspect
    assert suspect.flush().recovered
    assert not suspect.core.is_suspect
    assert not suspect.take().recovered
    suspect.tick(1_000)
    suspect.flush()
    suspect.bodies()
    suspect.hear(3, 6, RequestVote(LogId(2, 4)))
    suspect.flush()
    assert suspect.bodies()[-1] == VoteReply(True)


def test_it_counts_as_having_voted_for_that_leader(suspect, frame):
    """A recovered node records a vote for the leader, as its real vote may have been lost."""
    asked = catch_up(suspect, frame, commit=2)
    suspect.hear(2, 5, ReadReply(asked.batch, 2))
    assert suspect.core.voted_for == 2


def test_not_before_everything_is_there(suspect, frame):
    """A node stays suspect until the read index is both committed and durable."""
    asked = catch_up(suspect, frame, commit=1)
    suspect.hear(2, 5, ReadReply(asked.batch, 3))
    assert suspect.core.is_suspect
    suspect.hear(2, 5, AppendEntries(1, LogId(2, 4), 3, (frame(3, 5),)))
    assert suspect.core.commit_index == 3
    for _ in range(2):  # One write stores the entry, and one the vote.
        assert suspect.core.is_suspect
        suspect.flush()
    assert not suspect.core.is_suspect


def test_another_leader_is_asked_anew(suspect, frame):
    """After a change of leader, the node requests a new read index."""
    asked = catch_up(suspect, frame, commit=1)
    suspect.hear(2, 5, ReadReply(asked.batch, 3))
    suspect.hear(3, 6, AppendEntries(1, LogId(2, 4), 2, ()))
    suspect.flush()
    assert suspect.core.is_suspect
    again = question(suspect)
    assert again.batch != asked.batch
    suspect.hear(3, 6, ReadReply(again.batch, 2))
    suspect.flush()
    assert not suspect.core.is_suspect


def test_a_lost_question_is_repeated(suspect):
    """A repeated request keeps its number, so that the leader starts only one new session."""
    suspect.hear(2, 5, Heartbeat(1, 0))
    suspect.flush()
    first = question(suspect)
    suspect.tick(50)
    assert question(suspect) == first


class TestLeader:
    """How the leader treats a suspect follower."""

    @pytest.fixture
    def leader(self, harness):
        """The leader of term 2, whose follower 2 has acknowledged entry 3 and then lost it."""
        node = harness()
        node.lead()
        node.flush()
        node.core.propose([b"a"], wall_ms=0, token=1)
        node.take()
        node.hear(2, 2, AppendAck(1, 3))
        node.bodies()
        return node

    def test_it_forgets_what_was_acknowledged(self, leader):
        """The earlier acknowledgements of a suspect follower no longer count toward a commit."""
        leader.hear(2, 2, ReadRequest(7, suspect=True))
        assert leader.core.progress[2].match == 0
        leader.flush()
        assert leader.core.commit_index == 2

    def test_late_acknowledgements_of_the_time_before_are_dropped(self, leader):
        """Delayed acknowledgements from the old session are dropped."""
        leader.hear(2, 2, ReadRequest(7, suspect=True))
        leader.hear(2, 2, AppendAck(1, 3))
        assert leader.core.progress[2].match == 0

    def test_it_goes_back_to_where_the_logs_agree(self, leader):
        """The leader probes a suspect follower as it would a new one."""
        leader.flush()
        leader.hear(2, 2, ReadRequest(7, suspect=True))
        session = leader.core.progress[2].session
        leader.hear(2, 2, AppendConflict(session, 3, 0, 2))
        leader.hear(2, 2, AppendAck(session, 3))
        assert leader.core.progress[2].match == 3

    def test_one_request_begins_one_stream(self, leader):
        """A duplicate request does not start another session."""
        leader.hear(2, 2, ReadRequest(7, suspect=True))
        session = leader.core.progress[2].session
        leader.hear(2, 2, ReadRequest(7, suspect=True))
        assert leader.core.progress[2].session == session
        leader.hear(2, 2, ReadRequest(8, suspect=True))
        assert leader.core.progress[2].session > session
