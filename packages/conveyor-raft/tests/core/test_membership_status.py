"""A node's standing in its cluster, and how it learns that it was removed."""

from dataclasses import replace

import pytest

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.loading import LoadedState, first_state
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import (
    AppendEntries,
    Heartbeat,
    NotMember,
    PreVote,
    PreVoteReply,
    ReadReply,
    ReadRequest,
    RequestVote,
    VoteReply,
)
from conveyor_raft.core.types import (
    EntryKind,
    HardState,
    LogId,
    Member,
    RaftRole,
    ReadFailed,
    ReadReady,
    Standing,
)


def members(*ids, learners=()):
    """Return a membership of these nodes."""
    return Membership(tuple(Member(n, f"node-{n}:1") for n in ids), learners)


def config(index, term, membership):
    """Return the log entry for a configuration."""
    membership = replace(membership, version=LogId(index, term))
    return Frame.build(index, term, 0, EntryKind.CONFIG, [membership.encode()])


@pytest.fixture
def third(harness):
    """Node 3 of three: a follower of leader 1 in term 2."""
    node = harness(node_id=3, pre_vote=True, check_quorum=True)
    node.hear(1, 2, AppendEntries(1, LogId(1, 1), 1, ()))
    node.flush()
    node.bodies()
    return node


@pytest.fixture
def first(harness):
    """A builder for node 1, whose committed configuration excludes node 3."""

    def build(*, commit=2, **options):
        node = harness(frames=[config(2, 1, members(1, 2))], term=2, **options)
        node.hear(2, 2, AppendEntries(1, LogId(2, 1), commit, ()))
        node.flush()
        node.tick(1_000)
        node.bodies()
        return node

    return build


def reads(node):
    return [ended for out in node.outputs for ended in out.reads]


class TestStanding:
    def test_by_its_own_log(self, third):
        """A node is a voter until its removal commits, and a learner once re-added as one."""
        assert third.core.standing is Standing.VOTER
        third.hear(1, 2, AppendEntries(1, LogId(1, 1), 1, (config(2, 2, members(1, 2)),)))
        assert third.core.standing is Standing.VOTER
        out = third.hear(1, 2, AppendEntries(1, LogId(2, 2), 2, ()))
        assert out.standing is third.core.standing is Standing.REMOVED
        again = config(3, 2, members(1, 2, 3, learners=(3,)))
        out = third.hear(1, 2, AppendEntries(1, LogId(2, 2), 2, (again,)))
        assert out.standing is third.core.standing is Standing.LEARNER

    def test_a_new_node_is_a_stranger(self, harness):
        """A node is a stranger until a configuration names it."""
        node = harness(loaded=LoadedState(), node_id=4)
        assert node.core.standing is Standing.STRANGER
        node.hear(1, 2, AppendEntries(1, LogId(0, 0), 1, first_state(members(1, 2, 3)).frames))
        assert node.core.standing is Standing.STRANGER

    def test_another_life_of_the_id_is_not_this_node(self, harness):
        """A member with the same ID but another incarnation is a different node."""
        other = Membership((Member(1, "a:1", "", b"other"), Member(2, "b:1")))
        node = harness(loaded=LoadedState(HardState(1, None), None, first_state(other).frames))
        assert node.core.standing is Standing.STRANGER


class TestTelling:
    @pytest.mark.parametrize(
        "request_",
        [
            PreVote(LogId(1, 1), 3, 1),
            PreVote(LogId(2, 1), 9, 1),
            RequestVote(LogId(1, 1)),
            RequestVote(LogId(1, 1), forced=True),
            ReadRequest(7),
        ],
        ids=str,
    )
    @pytest.mark.parametrize("term", [1, 2, 9])
    def test_who_is_no_member_is_told_so(self, first, request_, term):
        """A non-member's request gets NotMember in any term, and changes neither term nor vote."""
        node = first()
        node.hear(3, term, request_)
        assert node.bodies() == [NotMember(LogId(2, 1))]
        assert (node.core.term, node.core.voted_for) == (2, None)
        assert [member.node_id for member in node.core.contacts] == [1, 2, 3]
        node.tick(1_000)
        assert [member.node_id for member in node.core.contacts] == [1, 2]

    def test_whichever_life_of_this_node_it_asks(self, first):
        """A removed node gets NotMember even if it addresses a former incarnation.

        Other messages for that incarnation are still dropped.
        """
        node = first()
        node.hear(3, 2, PreVote(LogId(1, 1), 3, 1), to_incarnation=b"a former one")
        assert node.bodies() == [NotMember(LogId(2, 1))]
        node.hear(3, 9, RequestVote(LogId(9, 9)), to_incarnation=b"a former one")
        node.hear(2, 9, PreVote(LogId(1, 1), 3, 1), to_incarnation=b"a former one")
        assert (node.bodies(), node.core.term) == ([], 2)
        assert node.core.statistics()["foreign"] == 2

    def test_it_is_told_where_this_log_ends(self, first):
        """NotMember carries the sender's last log ID."""
        node = first()
        frame = Frame.build(3, 2, 0, EntryKind.COMMAND, [b"x"])
        node.hear(2, 2, AppendEntries(1, LogId(2, 1), 2, (frame,)))
        node.flush()
        node.bodies()
        node.hear(3, 2, PreVote(LogId(3, 1), 3, 1))
        assert node.bodies() == [NotMember(LogId(3, 2))]

    def test_not_before_that_is_committed(self, first):
        """NotMember is not sent while the removal could still be truncated."""
        node = first(commit=1)
        node.hear(3, 2, PreVote(LogId(1, 1), 3, 1))
        assert node.bodies() == [PreVoteReply(granted=False, term=3, round=1)]

    def test_who_may_know_more_is_heard(self, first):
        """An unknown candidate with a longer log gets a vote, as that log may make it a member."""
        node = first()
        node.hear(3, 3, RequestVote(LogId(3, 1)))
        node.flush()
        assert node.bodies() == [VoteReply(granted=True)]

    def test_members_are_answered(self, first):
        node = first()
        node.hear(2, 2, PreVote(LogId(2, 1), 3, 1))
        assert node.bodies() == [PreVoteReply(granted=True, term=3, round=1)]

    def test_an_empty_node_tells_nobody_anything(self, harness):
        """A node without a configuration never sends NotMember."""
        node = harness(loaded=LoadedState(), node_id=4)
        node.hear(3, 2, PreVote(LogId(1, 1), 3, 1))
        assert not any(isinstance(body, NotMember) for body in node.bodies())


class TestBeingTold:
    def test_it_campaigns_no_more(self, third):
        """After NotMember, a node stops campaigning until a newer configuration names it."""
        third.expire()
        assert third.core.role is RaftRole.PRE_CANDIDATE
        out = third.hear(1, 2, NotMember(LogId(5, 2)))
        assert out.standing is third.core.standing is Standing.REMOVED
        assert (third.core.role, third.core.leader_id) == (RaftRole.FOLLOWER, None)
        assert third.core.next_deadline is None
        third.bodies()
        third.hear(2, 3, AppendEntries(1, LogId(1, 1), 1, ()))
        third.expire()
        third.flush()
        assert not any(isinstance(body, PreVote) for body in third.bodies())
        again = AppendEntries(1, LogId(1, 1), 1, (config(2, 2, members(1, 2)),))
        third.hear(2, 3, again)
        assert third.core.standing is Standing.REMOVED

    def test_a_later_configuration_ends_it(self, third):
        """A configuration that re-adds the node overrides an older NotMember."""
        third.hear(1, 2, NotMember(LogId(2, 2)))
        frames = (config(2, 2, members(1, 2)), config(3, 2, members(1, 2, 3)))
        third.hear(1, 2, AppendEntries(1, LogId(1, 1), 1, frames))
        assert third.core.standing is Standing.VOTER
        third.hear(1, 2, NotMember(LogId(2, 2)))
        third.hear(2, 9, NotMember(LogId(2, 2)))
        assert third.core.standing is Standing.VOTER
        assert third.core.leader_id == 1
        assert third.core.term == 2
        third.flush()
        third.expire()
        assert third.core.role is RaftRole.PRE_CANDIDATE

    def test_the_newest_notice_counts(self, third):
        """A delayed older NotMember does not replace a newer one."""
        third.hear(1, 2, NotMember(LogId(5, 2)))
        third.hear(2, 2, NotMember(LogId(2, 2)))
        frames = (config(2, 2, members(1, 2)), config(3, 2, members(1, 2, 3)))
        third.hear(1, 2, AppendEntries(1, LogId(1, 1), 1, frames))
        assert third.core.standing is Standing.REMOVED

    @pytest.mark.parametrize(
        ("own", "since"),
        [
            (config(2, 2, members(1, 2)), LogId(2, 2)),
            (config(2, 2, members(1, 2, 3)), LogId(2, 3)),
            (config(2, 2, members(1, 2, 3, learners=(2,))), LogId(1, 3)),
        ],
        ids=["its own removal", "another entry in its place", "one that nobody else has stored"],
    )
    def test_what_it_holds_is_no_objection_if_it_is_older(self, third, own, since):
        """NotMember overrides an older or uncommitted configuration in the node's own log."""
        third.hear(1, 2, AppendEntries(1, LogId(1, 1), 1, (own,)))
        third.flush()
        assert third.core.standing is Standing.VOTER
        third.hear(2, 3, NotMember(since))
        assert third.core.standing is Standing.REMOVED

    def test_in_an_older_term_too(self, third):
        """NotMember is accepted from an older term, since the removed node's term may be ahead."""
        third.hear(1, 9, PreVoteReply(granted=False, term=3, round=0))
        assert third.core.term == 9
        third.hear(1, 2, NotMember(LogId(5, 2)))
        assert third.core.standing is Standing.REMOVED

    def test_by_whichever_life_of_a_member(self, harness):
        """NotMember is accepted from any incarnation of a member, but not from another cluster."""
        lives = tuple(Member(n, f"node-{n}:1", "", b"" if n == 3 else b"%d" % n) for n in (1, 2, 3))
        known = first_state(Membership(lives)).frames
        loaded = LoadedState(HardState(1, None), None, known)
        node = harness(loaded=loaded, node_id=3)
        node.hear(1, 1, NotMember(LogId(5, 2)), incarnation=b"new", cluster_id=b"another")
        assert node.core.standing is Standing.VOTER
        node.hear(1, 1, NotMember(LogId(5, 2)), incarnation=b"new")
        assert node.core.standing is Standing.REMOVED

    def test_everybody_who_waits_is_told(self, third):
        """NotMember fails all pending reads."""
        third.core.read(token=1)
        third.take()
        request = third.bodies(1)[-1]
        third.core.read(token=2)
        third.hear(1, 2, ReadReply(request.batch, 9))
        third.hear(1, 2, NotMember(LogId(5, 2)))
        ended = reads(third)
        assert [token for token, _ in ended] == [2, 1]
        assert all("no longer a member" in outcome.reason for _, outcome in ended)
        assert third.core.read(token=3) is not None


class TestSilence:
    """A node that cannot campaign forgets its leader when its election timeout expires."""

    @pytest.fixture
    def learner(self, harness):
        loaded = LoadedState(
            HardState(1, None), None, first_state(members(1, 2, 4, learners=(4,))).frames
        )
        node = harness(loaded=loaded, node_id=4)
        node.hear(1, 2, AppendEntries(1, LogId(1, 1), 1, ()))
        node.flush()
        node.bodies()
        return node

    def test_reads_of_a_learner_end(self, learner):
        """A learner's pending reads fail when its leader falls silent."""
        learner.core.read(token=1)
        learner.take()
        request = learner.bodies(1)[-1]
        learner.hear(1, 2, ReadReply(request.batch, 2))
        learner.core.read(token=2)
        learner.take()
        assert reads(learner) == []
        learner.expire()
        assert learner.core.leader_id is None
        assert [type(outcome) for _, outcome in reads(learner)] == [ReadFailed, ReadFailed]
        assert learner.core.next_deadline is None
        learner.hear(1, 2, Heartbeat(1, 1))
        assert learner.core.leader_id == 1
        assert learner.core.read(token=3) is None

    def test_what_is_here_is_read(self, learner):
        """A confirmed read whose entries are present completes without a leader."""
        learner.core.read(token=1)
        learner.take()
        request = learner.bodies(1)[-1]
        learner.hear(1, 2, ReadReply(request.batch, 1))
        learner.expire()
        assert reads(learner) == []
        learner.core.on_applied(1)
        learner.take()
        assert reads(learner) == [(1, ReadReady(1))]

    def test_reads_of_a_busy_node_end(self, harness):
        """A suspect node's reads fail at the election timeout although it does not campaign."""
        frames = first_state(members(1, 2, 3)).frames
        loaded = LoadedState(HardState(1, None), None, frames, suspect=True)
        node = harness(loaded=loaded)
        node.hear(2, 2, Heartbeat(1, 0))
        assert node.core.read(token=1) is None
        node.take()
        node.expire()
        assert [token for token, _ in reads(node)] == [1]
        assert node.core.leader_id is None
        assert node.core.next_deadline is not None
