import pytest

from conveyor_raft.core.change import MembershipChange
from conveyor_raft.core.loading import LoadedState
from conveyor_raft.core.messages import (
    AppendAck,
    AppendEntries,
    Heartbeat,
    HeartbeatReply,
    Message,
    RequestVote,
    TermNotice,
    TimeoutNow,
    VoteReply,
)
from conveyor_raft.core.types import (
    Applied,
    LogId,
    Member,
    Proposed,
    RaftRole,
    RefusedReason,
    Standing,
    Unknown,
    Withdrawn,
)
from conveyor_raft.errors import InvalidChange

CLUSTER = b"test"
FOUR = Member(4, "node-4:1")


@pytest.fixture
def leader(harness):
    """A builder for node 1 as leader, with an entry of its term committed."""

    def build(nodes=3, *, ready=True, **options):
        one = harness(nodes, election_timeout_min_ms=150, **options)
        one.lead()
        one.flush()
        if ready:
            acknowledge(one, *range(2, nodes + 1))
        one.sent.clear()
        return one

    return build


def acknowledge(one, *peers):
    """Have the peers acknowledge the leader's whole current log."""
    for peer in peers:
        progress = one.core.progress.get(peer)
        if progress is not None:
            one.hear(peer, one.core.term, AppendAck(progress.session, one.core.last_id.index))


def finished(one):
    return [ended for out in one.outputs for ended in out.finished]


def apply_all(one):
    """Apply entries until the core has no more to apply."""
    while True:
        last = max((out.apply[1] for out in one.outputs if out.apply is not None), default=0)
        if last <= one.core.applied_index:
            return
        one.core.on_applied(last)
        one.take()


def change(one, token=7, **wish):
    answer = one.core.change_membership(MembershipChange(**wish), token=token)
    one.take()
    return answer


def test_a_learner_is_replicated_to_and_not_counted(leader):
    """A learner receives entries as soon as it is added, but does not count toward commits."""
    one = leader()
    assert isinstance(change(one, add=(FOUR,)), Proposed)
    assert any(isinstance(body, AppendEntries) for body in one.bodies(to=4))
    index = one.core.last_id.index
    one.flush()
    acknowledge(one, 4)
    assert one.core.commit_index < index
    acknowledge(one, 2)
    assert one.core.commit_index == index
    apply_all(one)
    assert finished(one) == [(7, Applied(index, index))]


def test_nothing_changes_before_an_entry_of_the_own_term_is_committed(leader):
    """Changes wait for a commit in the leader's term, avoiding the single-server bug of 2015."""
    one = leader(ready=False)
    answer = change(one, remove=(3,))
    assert answer.reason is RefusedReason.NOT_READY
    acknowledge(one, 2)
    assert isinstance(change(one, remove=(3,)), Proposed)


def test_one_change_at_a_time_and_only_of_what_was_expected(leader):
    """A change is rejected while another is uncommitted, or if the expected version is stale."""
    one = leader()
    first = one.core.membership.version
    change(one, add=(FOUR,))
    assert change(one, remove=(3,)).reason is RefusedReason.CHANGE_IN_PROGRESS
    one.flush()
    acknowledge(one, 2)
    moved = change(one, remove=(3,), expected=first)
    assert moved.reason is RefusedReason.CONFIGURATION_MOVED
    with pytest.raises(InvalidChange):
        change(one, remove=(9,))
    assert one.core.membership.version == LogId(one.core.last_id.index, one.core.term)
    assert isinstance(change(one, remove=(3,), expected=one.core.membership.version), Proposed)


def test_others_refuse_changes(harness):
    """A follower and an uninitialized node reject membership changes."""
    for loaded in (None, LoadedState()):
        answer = change(harness(loaded=loaded), add=(FOUR,))
        assert answer.reason is RefusedReason.NOT_LEADER


def test_who_is_to_vote_catches_up_before(leader):
    """A new voter is added as a learner, and promoted once it has caught up."""
    one = leader()
    answer = change(one, add=(FOUR,), promote=(4,))
    assert isinstance(answer, Proposed)
    assert one.core.membership.learners == (4,)
    one.flush()
    acknowledge(one, 2)
    assert one.core.membership.learners == (4,)
    one.tick(50)
    acknowledge(one, 4)
    assert one.core.membership.voters == (1, 2, 3, 4)
    one.flush()
    acknowledge(one, 2, 3)
    apply_all(one)
    assert finished(one) == [(7, Applied(one.core.last_id.index, one.core.last_id.index))]


def test_a_slow_learner_gets_ten_rounds(leader):
    """A promotion is withdrawn after `catch_up_rounds_max` slow rounds."""
    one = leader(catch_up_rounds_max=3)
    change(one, add=(FOUR,), promote=(4,))
    one.flush()
    acknowledge(one, 2)
    for _ in range(3):
        assert not finished(one)
        one.tick(200)
        acknowledge(one, 4)
        one.core.propose([b"x"], wall_ms=0, token=100)
        one.take()
    ((token, outcome),) = [end for end in finished(one) if end[0] == 7]
    assert token == 7
    assert outcome == Withdrawn("node 4 did not catch up and remains a learner")
    assert one.core.membership.learners == (4,)
    assert isinstance(change(one, remove=(4,)), Proposed)


def test_a_dead_learner_is_given_up(leader):
    """A silent learner is not promoted, even if it had the whole log."""
    one = leader(catch_up_silence_ms=1_000)
    change(one, add=(FOUR,))
    one.flush()
    acknowledge(one, 2, 4)
    change(one, token=8, promote=(4,))
    for _ in range(25):
        one.tick(50)
    assert one.core.membership.learners == (4,)
    assert (8, Withdrawn("node 4 did not catch up and remains a learner")) in finished(one)


def test_an_idle_learner_that_answers_is_promoted_at_once(leader):
    """A heartbeat response from an up-to-date learner is enough for its promotion."""
    one = leader()
    change(one, add=(FOUR,))
    one.flush()
    acknowledge(one, 2, 4)
    change(one, token=8, promote=(4,))
    session = one.core.progress[4].session
    one.hear(4, one.core.term, HeartbeatReply(session))
    assert one.core.membership.voters == (1, 2, 3, 4)


def test_a_joint_configuration_needs_both_halves_and_is_left_by_itself(leader):
    """A joint configuration commits only with both halves, and is then left automatically."""
    one = leader()
    change(one, add=(FOUR, Member(5, "node-5:1")))
    one.flush()
    acknowledge(one, 2, 3, 4, 5)
    change(one, token=8, promote=(4, 5), remove=(2, 3))
    for peer in (4, 5):
        one.hear(peer, one.core.term, HeartbeatReply(one.core.progress[peer].session))
    joint = one.core.last_id.index
    assert one.core.membership.halves == ((1, 4, 5), (1, 2, 3))
    one.flush()
    acknowledge(one, 4, 5)
    assert one.core.commit_index < joint
    acknowledge(one, 2)
    assert one.core.commit_index == joint
    assert one.core.membership.halves == ((1, 4, 5),)
    assert one.core.last_id.index == joint + 1
    one.flush()
    acknowledge(one, 2, 3)
    assert one.core.commit_index == joint
    acknowledge(one, 4)
    assert one.core.commit_index == joint + 1
    apply_all(one)
    assert finished(one)[-1] == (8, Applied(joint + 1, joint + 1))


def test_a_leader_that_removes_itself_goes_last(leader):
    """A leader that removes itself does not count itself, and transfers its leadership.

    It first announces the commit index. During the transfer it rejects proposals with the target as
    the hint, and it steps down when it learns of the new term.
    """
    one = leader()
    change(one, remove=(1,))
    index = one.core.last_id.index
    one.flush()
    acknowledge(one, 2)
    assert one.core.commit_index < index
    assert one.core.role is RaftRole.LEADER
    one.bodies()
    acknowledge(one, 3)
    assert one.core.commit_index == index
    told = one.bodies(to=2)
    assert [body.commit for body in told if isinstance(body, Heartbeat)] == [index]
    assert TimeoutNow() in told
    apply_all(one)
    assert finished(one) == [(7, Applied(index, index))]
    refused = one.core.propose([b"x"], wall_ms=0, token=8)
    assert refused.reason is RefusedReason.TRANSFERRING
    assert refused.leader_id == 2
    one.hear(2, one.core.term + 1, TermNotice())
    assert one.core.role is RaftRole.FOLLOWER
    assert one.core.standing is Standing.REMOVED
    for _ in range(3):
        if one.core.next_deadline is not None:
            one.expire()
    assert one.core.next_deadline is None
    assert not any(out.transfers for out in one.outputs)


def test_a_leader_that_removes_itself_does_not_wait_for_ever(leader):
    """A removed leader steps down after an election timeout even without a successor."""
    one = leader()
    change(one, remove=(1,))
    one.flush()
    acknowledge(one, 2, 3)
    assert one.core.role is RaftRole.LEADER
    one.tick(300)
    assert one.core.role is RaftRole.FOLLOWER


def test_it_hands_over_when_the_others_have_everything(leader):
    """A removed leader commits the entries it has accepted before it transfers leadership."""
    one = leader()
    change(one, remove=(1,))
    removal = one.core.last_id.index
    one.core.propose([b"x"], wall_ms=0, token=9)
    one.take()
    one.flush()
    for peer in (2, 3):
        one.hear(peer, one.core.term, AppendAck(one.core.progress[peer].session, removal))
    assert one.core.commit_index == removal
    assert TimeoutNow() not in one.bodies()
    acknowledge(one, 2, 3)
    assert TimeoutNow() in one.bodies()
    apply_all(one)
    assert (9, Applied(removal + 1, removal + 1)) in finished(one)


def test_a_leader_that_is_about_to_go_takes_nothing_up(leader):
    """A leader rejects proposals as soon as its demotion commits, even before `take`."""
    one = leader()
    change(one, demote=(1,))
    one.flush()
    acknowledge(one, 2)
    progress = one.core.progress[3]
    ack = AppendAck(progress.session, one.core.last_id.index)
    one.core.step(Message(CLUSTER, 3, b"", 1, one.core.term, ack))
    assert one.core.role is RaftRole.LEADER
    back = one.core.change_membership(MembershipChange(promote=(1,)), token=8)
    command = one.core.propose([b"x"], wall_ms=0, token=9)
    assert (back.reason, command.reason) == (RefusedReason.NOT_LEADER,) * 2
    one.take()
    one.tick(300)
    assert one.core.role is RaftRole.FOLLOWER


def test_a_removed_member_is_told_and_then_left_alone(leader):
    """A removed member is sent its removal and the commit index, and then nothing more."""
    one = leader()
    change(one, remove=(3,))
    assert [member.node_id for member in one.core.departing] == [3]
    index = one.core.last_id.index
    one.flush()
    acknowledge(one, 2, 3)
    assert one.core.commit_index == index
    one.bodies()
    for _ in range(3):
        one.tick(50)
    told = one.bodies(to=3)
    assert [body.commit for body in told if isinstance(body, Heartbeat)] == [index, index]
    assert one.core.departing == ()
    assert 3 not in one.core.progress


def test_a_removed_member_that_is_silent_is_given_up(leader):
    """The leader eventually stops contacting a removed member that does not respond."""
    one = leader()
    change(one, remove=(3,))
    one.flush()
    acknowledge(one, 2)
    for _ in range(40):
        one.tick(50)
        one.hear(2, one.core.term, HeartbeatReply(one.core.progress[2].session))
    assert one.core.departing == ()


def test_a_late_answer_of_the_session_before_is_stale(leader):
    """A node that is removed and re-added in one term starts with no matched entries."""
    one = leader()
    old = one.core.progress[3].session
    change(one, remove=(3,))
    one.flush()
    acknowledge(one, 2)
    change(one, token=8, add=(Member(3, "node-3:2"),))
    assert one.core.progress[3].session != old
    one.hear(3, one.core.term, AppendAck(old, one.core.last_id.index))
    assert one.core.progress[3].match == 0


def test_losing_the_office_ends_the_wish(leader):
    """On losing leadership, a change is Withdrawn before its last entry and Unknown after it."""
    one = leader()
    change(one, add=(FOUR,), promote=(4,))
    one.hear(2, one.core.term + 1, TermNotice())
    assert finished(one) == [(7, Withdrawn("the leader lost its leadership"))]
    two = leader()
    change(two, remove=(3,))
    two.hear(2, two.core.term + 1, TermNotice())
    ((token, outcome),) = finished(two)
    assert token == 7
    assert isinstance(outcome, Unknown)


def test_a_cut_off_configuration_gives_way_to_the_one_before(leader, frame):
    """Truncating a configuration entry restores the previous voters."""
    one = leader()
    change(one, remove=(3,))
    assert one.core.membership.voters == (1, 2)
    index, term = one.core.last_id
    other = frame(index, term + 1)
    prev = LogId(index - 1, one.core.term_at(index - 1))
    one.hear(2, term + 1, AppendEntries(1, prev, 0, (other,)))
    assert one.core.membership.voters == (1, 2, 3)


def test_a_snapshot_has_the_configuration_of_its_index(leader):
    """A snapshot excludes a newer, uncommitted configuration."""
    one = leader()
    apply_all(one)
    applied = one.core.applied_index
    before = one.core.membership
    change(one, remove=(3,))
    assert one.core.membership != before
    assert one.core.describe_snapshot(applied).membership == before


def test_a_learner_never_campaigns_and_votes_when_asked(harness, membership):
    """A node that is not a voter never campaigns, but votes for a candidate with a newer log."""
    three = harness(loaded=LoadedState(), node_id=4)
    three.expire()
    assert three.core.next_deadline is None
    three.hear(1, 5, RequestVote(LogId(3, 4)))
    three.flush()
    assert three.bodies() == [VoteReply(granted=True)]


def test_a_node_that_was_removed_gets_no_vote(harness):
    """An unknown candidate whose log is not ahead cannot be a voter, and gets no vote."""
    one = harness(3)
    one.hear(9, 2, RequestVote(LogId(1, 1)))
    one.flush()
    assert one.bodies() == [VoteReply(granted=False)]


def test_a_message_for_another_life_is_dropped(harness):
    """A message for an earlier incarnation of the node is dropped."""
    one = harness(3)
    one.hear(2, 9, Heartbeat(1, 0), to_incarnation=b"an earlier one")
    assert one.core.term == 1
    assert one.core.statistics()["foreign"] == 1


def test_a_voter_is_known_by_the_life_that_has_caught_up(leader):
    """Promotion records the learner's incarnation, and other incarnations are then ignored."""
    one = leader()
    change(one, add=(FOUR,), promote=(4,))
    assert one.core.membership.get(4).incarnation == b""
    one.flush()
    acknowledge(one, 2)
    one.tick(50)
    proof = AppendAck(one.core.progress[4].session, one.core.last_id.index)
    one.hear(4, one.core.term, proof, incarnation=b"first")
    assert one.core.membership.voters == (1, 2, 3, 4)
    assert one.core.membership.get(4).incarnation == b"first"
    foreign = one.core.statistics().get("foreign", 0)
    one.hear(4, one.core.term + 1, RequestVote(LogId(99, 99)), incarnation=b"second")
    assert one.core.statistics()["foreign"] == foreign + 1
    assert one.core.role is RaftRole.LEADER


def test_another_life_of_a_learner_has_proved_nothing(leader):
    """A response from a new incarnation of a learner resets its session and match index."""
    one = leader()
    change(one, add=(FOUR,))
    one.flush()
    acknowledge(one, 2)
    before = one.core.progress[4]
    proof = AppendAck(before.session, one.core.last_id.index)
    one.hear(4, one.core.term, proof, incarnation=b"first")
    assert before.match == one.core.last_id.index
    one.bodies()
    one.hear(4, one.core.term, HeartbeatReply(before.session), incarnation=b"second")
    after = one.core.progress[4]
    assert (after.match, after.session > before.session) == (0, True)
    assert [body.session for body in one.bodies(to=4)] == [after.session]
