import pytest

from conveyor_raft.core.messages import AppendAck, HeartbeatReply, Message
from conveyor_raft.core.progress import Snapshot
from conveyor_raft.core.types import LogId, NodeId


@pytest.fixture
def leader(harness):
    """A builder for a leader whose followers have entry 2 and lack 20 later entries."""

    def build(nodes=3, **options):
        limits = {"snapshot_trailing_entries": 3, "max_inflight_messages": 100, **options}
        one = harness(nodes, **limits)
        one.lead()
        one.flush()
        for peer in range(2, nodes + 1):
            one.hear(peer, 2, AppendAck(one.core.progress[peer].session, 2))
        for number in range(20):
            one.core.propose([b"%d" % number], wall_ms=0, token=number)
            one.take()
        one.flush()
        return one

    return build


def snapshot_at(one, index):
    """Apply and snapshot up to `index`, and return the last compacted index."""
    while one.core.applied_index < index:
        handed = max(out.apply[1] for out in one.outputs if out.apply is not None)
        one.core.on_applied(min(handed, index))
        one.take()
    one.core.on_snapshot_created(one.core.describe_snapshot(index))
    one.take()
    return one.core.first_index - 1


def acknowledge(one, peer, index):
    one.hear(peer, 2, AppendAck(one.core.progress[peer].session, index))


def test_a_slow_follower_that_is_alive_is_spared(leader):
    """Entries that a live follower lacks are kept beyond the trailing entries."""
    one = leader()
    acknowledge(one, 2, 20)
    acknowledge(one, 3, 5)
    assert snapshot_at(one, 20) == 5


def test_a_silent_follower_holds_nothing_back(leader):
    """A follower that is silent for an election timeout does not hold back compaction."""
    one = leader()
    acknowledge(one, 3, 5)
    for _ in range(8):
        one.tick(50)
        one.hear(2, 2, HeartbeatReply(one.core.progress[2].session))
    acknowledge(one, 2, 20)
    assert snapshot_at(one, 20) == 17


@pytest.mark.parametrize("bound", [{"snapshot_spared_entries": 10}, {"snapshot_spared_bytes": 300}])
def test_nobody_is_spared_beyond_the_bounds(leader, bound):
    """A follower that lags by too many entries or bytes does not hold back compaction."""
    one = leader(**bound)
    acknowledge(one, 2, 20)
    acknowledge(one, 3, 5)
    assert snapshot_at(one, 20) == 17


def test_a_follower_that_is_close_leaves_the_trail_as_it_is(leader):
    """Sparing a follower never reduces the trailing entries."""
    one = leader()
    acknowledge(one, 2, 22)
    acknowledge(one, 3, 21)
    assert snapshot_at(one, 20) == 17


def test_the_log_behind_a_snapshot_on_its_way_stays_until_a_deadline(leader):
    """Entries after a snapshot in flight are kept for `snapshot_hold_ms`."""
    for hold_ms, base in ((60_000, 12), (1, 18)):
        one = leader(snapshot_hold_ms=hold_ms, snapshot_spared_entries=9)
        acknowledge(one, 2, 22)
        assert snapshot_at(one, 12) == 9
        one.hear(3, 2, AppendAck(one.core.progress[3].session, 2))
        one.core.on_peer(NodeId(3), up=False)  # Its entries are gone, so a snapshot is sent.
        one.take()
        one.hear(3, 2, HeartbeatReply(one.core.progress[3].session))
        sent = [send for out in one.outputs for send in out.send_snapshot]
        assert [send.meta.last_id for send in sent] == [LogId(12, 2)]
        assert isinstance(sent[0].message, Message)
        one.tick(5)
        one.hear(3, 2, HeartbeatReply(one.core.progress[3].session))
        assert snapshot_at(one, 21) == base


@pytest.mark.parametrize("acknowledged", [False, True])
def test_the_log_is_kept_for_one_that_restores_a_snapshot_in_silence(leader, acknowledged):
    """A follower that is silent while it restores a snapshot does not need a second one."""
    one = leader(snapshot_spared_entries=2, snapshot_hold_ms=60_000)
    acknowledge(one, 2, 22)
    assert snapshot_at(one, 12) == 9
    acknowledge(one, 3, 2)
    session = one.core.progress[3].session
    one.core.on_peer(NodeId(3), up=False)
    one.take()
    one.hear(3, 2, HeartbeatReply(session))  # Its entries are gone, so a snapshot is sent.
    assert isinstance(one.core.progress[3].state, Snapshot)
    one.tick(59_000)
    one.core.on_snapshot_sent(NodeId(3), session, delivered=True)
    if acknowledged:
        acknowledge(one, 3, 12)
    one.core.on_peer(NodeId(3), up=False)
    one.tick(59_000)
    assert snapshot_at(one, 21) == 12
    one.outputs.clear()
    one.core.on_peer(NodeId(3), up=True)
    one.take()
    acknowledge(one, 3, 12)
    assert one.core.progress[3].next == 23
    assert not [send for out in one.outputs for send in out.send_snapshot]


def test_who_cannot_be_served_takes_nothing_from_the_others(leader):
    """A follower that needs a snapshot anyway does not cause another's entries to be dropped."""
    one = leader(nodes=5, snapshot_spared_entries=8)
    for peer, index in ((2, 22), (3, 22), (4, 14), (5, 3)):
        acknowledge(one, peer, index)
    assert snapshot_at(one, 20) == 14
