"""Linearizable reads by heartbeat round and by lease."""

import pytest

from conveyor_raft.core.messages import (
    AppendAck,
    Heartbeat,
    HeartbeatReply,
    NotMember,
    PreVote,
    PreVoteReply,
    ReadReply,
    ReadRequest,
    RequestVote,
    TermNotice,
    VoteReply,
)
from conveyor_raft.core.options import CoreOptions
from conveyor_raft.core.types import (
    LogId,
    RaftRole,
    ReadFailed,
    ReadReady,
    RefusedReason,
)

LEASE = {"pre_vote": True, "check_quorum": True, "lease_reads": True}


@pytest.fixture
def young(harness):
    """The leader of term 2 among three nodes, with no entry of its term committed."""
    node = harness()
    node.lead()
    node.flush()
    node.bodies()
    return node


@pytest.fixture
def leader(young):
    """A leader whose first entry is committed and applied."""
    young.hear(2, 2, AppendAck(1, 2))
    young.core.on_applied(1)
    young.take()
    young.core.on_applied(2)
    young.take()
    young.bodies()
    return young


@pytest.fixture
def follower(harness):
    """Node 1 follows node 2 in term 1."""
    node = harness()
    node.hear(2, 1, Heartbeat(1, 0))
    node.bodies()
    return node


class TestRounds:
    """The leader confirms its leadership with a round of heartbeats."""

    def test_a_round_of_heartbeats_confirms(self, leader):
        """One response of three, plus the leader, confirms a read."""
        assert leader.core.read(token=5) is None
        assert leader.take().reads == []
        assert leader.bodies() == [Heartbeat(1, 2, 1), Heartbeat(2, 0, 1)]
        assert leader.hear(2, 2, HeartbeatReply(1, 1)).reads == [(5, ReadReady(2))]

    def test_an_older_answer_confirms_nothing(self, leader):
        """A response to a heartbeat sent before the read does not confirm it."""
        leader.expire()
        leader.core.read(token=5)
        leader.take()
        assert leader.hear(2, 2, HeartbeatReply(1, 1)).reads == []
        assert leader.hear(2, 2, HeartbeatReply(9, 2)).reads == []
        assert leader.hear(2, 2, HeartbeatReply(1, 7)).reads == []
        assert leader.hear(2, 2, HeartbeatReply(1, 2)).reads == [(5, ReadReady(2))]

    def test_a_later_round_confirms_as_well(self, leader):
        """If a round is lost, the next heartbeat confirms the read."""
        leader.core.read(token=5)
        leader.take()
        leader.expire()
        assert leader.hear(3, 2, HeartbeatReply(2, 2)).reads == [(5, ReadReady(2))]

    def test_reads_that_come_meanwhile_share_the_next(self, leader):
        """A hundred reads need only two rounds."""
        leader.core.read(token=0)
        leader.take()
        for token in range(1, 100):
            leader.core.read(token=token)
            leader.take()
        assert len(leader.bodies(2)) == 1
        out = leader.hear(2, 2, HeartbeatReply(1, 1))
        assert [token for token, _ in out.reads] == [0]
        out = leader.hear(2, 2, HeartbeatReply(1, 2))
        assert [token for token, _ in out.reads] == list(range(1, 100))

    def test_not_before_an_entry_of_the_own_term(self, young):
        """Reads wait until the leader has committed an entry of its own term."""
        young.core.read(token=5)
        young.take()
        assert young.bodies() == []
        young.hear(2, 2, AppendAck(1, 2))
        young.core.on_applied(1)
        assert young.hear(2, 2, HeartbeatReply(1, 1)).reads == []
        young.core.on_applied(2)
        assert young.take().reads == [(5, ReadReady(2))]

    def test_it_waits_for_the_state_machine(self, leader):
        """A confirmed read waits until its index is applied."""
        leader.core.propose([b"a"], wall_ms=0, token=1)
        leader.take()
        leader.flush()
        leader.hear(2, 2, AppendAck(1, 3))
        leader.core.read(token=5)
        leader.take()
        assert leader.hear(2, 2, HeartbeatReply(1, 1)).reads == []
        leader.core.on_applied(3)
        assert leader.take().reads == [(5, ReadReady(3))]

    def test_the_loss_of_office_fails_what_is_not_confirmed(self, leader):
        """Losing leadership fails unconfirmed reads, and confirmed ones still complete."""
        leader.core.propose([b"a"], wall_ms=0, token=1)
        leader.take()
        leader.flush()
        leader.hear(2, 2, AppendAck(1, 3))
        leader.core.read(token=4)
        leader.take()
        leader.hear(2, 2, HeartbeatReply(1, 1))
        leader.core.read(token=5)
        leader.take()
        leader.core.read(token=6)
        out = leader.hear(3, 9, TermNotice())
        assert [(token, type(end)) for token, end in out.reads] == [
            (5, ReadFailed),
            (6, ReadFailed),
        ]
        leader.core.on_applied(3)
        assert leader.take().reads == [(4, ReadReady(3))]

    def test_a_sole_voter_needs_nobody(self, harness):
        """A sole voter confirms a read without messages."""
        node = harness(1)
        node.take()
        node.flush()
        node.core.on_applied(node.flush().apply[1])
        node.core.read(token=5)
        assert node.take().reads == [(5, ReadReady(2))]

    def test_a_failed_disk_ends_all(self, leader):
        """A failed write ends pending reads and rejects new ones."""
        leader.core.read(token=5)
        leader.take()
        leader.core.on_write_failed(3)
        assert [token for token, _ in leader.take().reads] == [5]
        assert leader.core.read(token=6).reason is RefusedReason.FAILED

    def test_how_many_may_wait(self, harness):
        """Reads beyond `max_pending_reads` are rejected as busy."""
        node = harness(max_pending_reads=2)
        node.hear(2, 1, Heartbeat(1, 0))
        assert [node.core.read(token=token) for token in (1, 2)] == [None, None]
        assert node.core.read(token=3).reason is RefusedReason.BUSY
        assert node.core.statistics()["open_reads"] == 2


class TestFollowers:
    """A follower gets a read index from its leader and waits until it has applied it."""

    def test_one_batch_at_a_time(self, follower):
        """Reads that arrive while a batch is in flight form the next batch."""
        for token in (1, 2):
            follower.core.read(token=token)
        follower.take()
        follower.core.read(token=3)
        follower.take()
        (request,) = follower.bodies()
        out = follower.hear(2, 1, ReadReply(request.batch, 0))
        assert out.reads == [(1, ReadReady(0)), (2, ReadReady(0))]
        (second,) = follower.bodies()
        assert second.batch != request.batch
        assert follower.hear(2, 1, ReadReply(request.batch, 0)).reads == []
        assert follower.hear(2, 1, ReadReply(second.batch, 0)).reads == [(3, ReadReady(0))]

    def test_the_leader_answers_when_it_is_confirmed(self, leader):
        """The leader responds to a follower's read batch after a heartbeat round."""
        leader.hear(3, 2, ReadRequest(40))
        leader.hear(3, 2, ReadRequest(41))
        leader.bodies()
        leader.hear(2, 2, HeartbeatReply(1, 1))
        assert ReadReply(40, 2) in leader.bodies(3)
        leader.hear(2, 2, HeartbeatReply(1, 2))
        assert ReadReply(41, 2) in leader.bodies(3)
        leader.bodies()
        leader.hear(9, 2, ReadRequest(1))
        assert leader.bodies(9) == [NotMember(leader.core.last_id)]

    def test_nobody_is_answered_while_the_office_is_handed_over(self, leader):
        """The leader drops read requests during a leadership transfer."""
        leader.core.transfer(2, token=1)
        leader.take()
        leader.bodies()
        before = leader.core.statistics().get("stale", 0)
        leader.hear(3, 2, ReadRequest(40))
        assert leader.core.statistics()["stale"] == before + 1
        leader.hear(2, 2, HeartbeatReply(1, 9))
        assert not any(isinstance(body, ReadReply) for body in leader.bodies(3))

    def test_a_lost_question_is_repeated(self, follower):
        """A follower repeats an unanswered read request on later heartbeats."""
        follower.core.read(token=1)
        follower.take()
        follower.bodies()
        follower.tick(50)
        follower.hear(2, 1, Heartbeat(1, 0))
        assert ReadRequest in [type(body) for body in follower.bodies()]
        follower.tick(20)
        follower.hear(2, 1, Heartbeat(1, 0))
        assert ReadRequest not in [type(body) for body in follower.bodies()]

    def test_another_leader_is_asked_anew(self, follower):
        """A new leader gets a new batch number, and responses with the old one are ignored."""
        follower.core.read(token=1)
        follower.take()
        (first,) = follower.bodies()
        follower.hear(3, 2, Heartbeat(1, 0))
        follower.flush()
        (second,) = [body for body in follower.bodies(3) if isinstance(body, ReadRequest)]
        assert second.batch != first.batch
        assert follower.hear(3, 2, ReadReply(first.batch, 0)).reads == []
        assert follower.hear(3, 2, ReadReply(second.batch, 0)).reads == [(1, ReadReady(0))]

    def test_another_life_is_not_answered(self, harness):
        """Batch numbers start at random, so a response from before a restart cannot match."""
        numbers = set()
        for seed in range(2):
            node = harness(seed=seed)
            node.hear(2, 1, Heartbeat(1, 0))
            node.core.read(token=1)
            node.take()
            numbers |= {body.batch for body in node.bodies() if isinstance(body, ReadRequest)}
        assert len(numbers) == 2

    def test_silence_of_the_leader_fails_them(self, follower):
        """Pending reads fail when the election timeout expires."""
        follower.core.read(token=1)
        follower.take()
        out = follower.expire()
        assert [(token, type(end)) for token, end in out.reads] == [(1, ReadFailed)]

    def test_without_a_leader_they_are_refused(self, harness):
        assert harness().core.read(token=1).reason is RefusedReason.NOT_LEADER


class TestLease:
    """Lease reads need no messages while no other leader can have been elected."""

    @pytest.fixture
    def holder(self, harness):
        """The leader of term 2 among three nodes, with lease reads and its no-op applied."""
        node = harness(**LEASE)
        node.expire()
        asked = node.bodies()[0]
        node.hear(2, 1, PreVoteReply(True, 2, asked.round))
        node.flush()
        node.hear(2, 2, VoteReply(True))
        node.flush()
        node.hear(2, 2, AppendAck(1, 2))
        for index in (1, 2):
            node.core.on_applied(index)
            node.take()
        return node

    def beat(self, node):
        """Send a heartbeat; return its number."""
        node.bodies()
        node.expire()
        return next(body.beat for body in node.bodies() if isinstance(body, Heartbeat))

    def test_it_runs_from_when_the_heartbeat_left(self, holder):
        """A lease starts when the heartbeat was sent, and is shortened by the clock drift."""
        beat = self.beat(holder)
        left_ms = holder.now_ms
        assert holder.core.read(token=1, lease=True).reason is RefusedReason.NO_LEASE
        holder.tick(40)
        holder.hear(2, 2, HeartbeatReply(1, beat))
        assert holder.core.read(token=2, lease=True) is None
        assert holder.take().reads == [(2, ReadReady(2))]
        assert holder.core.has_lease(left_ms + 147)
        assert not holder.core.has_lease(left_ms + 148)

    def test_after_a_pause_there_is_none(self, holder):
        """A lease is not valid after a long process pause."""
        holder.hear(2, 2, HeartbeatReply(1, self.beat(holder)))
        holder.core.tick(holder.now_ms + 10_000)
        assert holder.core.read(token=1, lease=True).reason is RefusedReason.NO_LEASE

    def test_a_transfer_drops_it_first(self, holder):
        """Once TimeoutNow is sent, there is no lease for the rest of the term."""
        holder.hear(2, 2, HeartbeatReply(1, self.beat(holder)))
        assert holder.core.has_lease(holder.now_ms)
        holder.core.transfer(2, token=7)
        assert not holder.core.has_lease(holder.now_ms)
        holder.take()
        for _ in range(8):
            holder.hear(2, 2, HeartbeatReply(1, self.beat(holder)))
        assert holder.core.transfer_target is None
        assert holder.core.role is RaftRole.LEADER
        assert not holder.core.has_lease(holder.now_ms)

    def test_an_attempt_that_asked_nobody_leaves_the_next_lease(self, holder):
        """The lease returns after a failed transfer that never sent TimeoutNow."""
        beat = self.beat(holder)
        holder.core.transfer(3, token=7)
        holder.hear(2, 2, HeartbeatReply(1, beat))
        for _ in range(8):
            holder.hear(2, 2, HeartbeatReply(1, self.beat(holder)))
        assert holder.core.has_lease(holder.now_ms)

    def test_a_sole_voter_waits_for_the_lease_that_it_may_have_granted(self, harness):
        """A restarted sole voter waits out any lease that it granted to a former leader."""
        node = harness(1, **LEASE)
        node.tick(149)
        assert node.core.role is RaftRole.FOLLOWER
        node.tick(1)
        assert node.core.role is RaftRole.CANDIDATE
        assert harness(1).take().write is not None

    def test_a_new_leader_has_none_before_its_own_entry(self, harness):
        """A new leader has no lease until it has committed an entry of its term."""
        node = harness(1, **LEASE)
        node.expire()
        node.flush()
        assert node.core.role is RaftRole.LEADER
        assert not node.core.has_lease(node.now_ms)
        node.core.on_applied(node.flush().apply[1])
        node.expire()
        assert node.core.has_lease(node.now_ms)

    def test_a_restarted_node_is_loyal_to_whom_it_does_not_remember(self, harness):
        """A restarted node withholds its vote, as it may have just granted a lease."""
        node = harness(**LEASE)
        node.tick(149)
        node.hear(2, 1, PreVote(LogId(1, 1), 2, 1))
        node.hear(2, 2, RequestVote(LogId(1, 1)))
        assert node.bodies() == [PreVoteReply(False, 2, 1)]
        assert node.core.term == 1

    def test_only_a_leader_has_one(self, harness):
        """A follower rejects a lease read and names the leader."""
        node = harness(**LEASE)
        node.hear(2, 1, Heartbeat(1, 0))
        refused = node.core.read(token=1, lease=True)
        assert (refused.reason, refused.leader_id) == (RefusedReason.NOT_LEADER, 2)

    @pytest.mark.parametrize("missing", ["pre_vote", "check_quorum"])
    def test_it_needs_what_makes_it_safe(self, missing):
        """Lease reads require pre-vote, check-quorum and a valid drift."""
        with pytest.raises(ValueError, match="lease_reads requires"):
            CoreOptions(lease_reads=True, **{missing: False})
        with pytest.raises(ValueError, match="lease_drift_ppm"):
            CoreOptions(lease_drift_ppm=1_000_000)
