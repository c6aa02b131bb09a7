import ast
import dataclasses
from pathlib import Path

import pytest

import conveyor_raft.core
from conveyor_raft.core.change import MembershipChange
from conveyor_raft.core.loading import LoadedState, first_state
from conveyor_raft.core.messages import (
    AppendAck,
    AppendEntries,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    Message,
    RequestVote,
    SnapshotMeta,
    TermNotice,
    VoteReply,
)
from conveyor_raft.core.types import (
    Applied,
    ClusterId,
    Incarnation,
    LogId,
    Member,
    NodeId,
    RaftRole,
    RefusedReason,
    Unknown,
)
from conveyor_raft.errors import InvariantViolation

FORBIDDEN = {"asyncio", "grpc", "sqlite3", "socket", "os", "time", "datetime", "random"}
FORBIDDEN |= {"threading", "logging", "uuid", "secrets"}


def test_the_core_imports_no_clock_no_chance_and_no_io():
    """The core imports no clock, randomness or I/O, and from its package only the errors."""
    allowed = "conveyor_raft.core"
    for file in Path(conveyor_raft.core.__file__).parent.glob("*.py"):
        for node in ast.walk(ast.parse(file.read_text())):
            names = []
            if isinstance(node, ast.Import):
                names = [alias.name for alias in node.names]
            elif isinstance(node, ast.ImportFrom):
                names = [node.module or ""]
            for name in names:
                assert name.split(".")[0] not in FORBIDDEN, f"{file.name} imports {name}"
                if name.startswith("conveyor_raft"):
                    assert name.startswith(allowed) or name == "conveyor_raft.errors"


def test_roles_do_not_know_each_other():
    """Role modules do not import each other, because only the core changes the role."""
    folder = Path(conveyor_raft.core.__file__).parent
    roles = {"follower", "candidate", "leader"}
    for role in roles:
        text = (folder / f"{role}.py").read_text()
        assert not any(f"core.{other}" in text for other in roles - {role})


@pytest.mark.parametrize(
    "changes",
    [
        {"cluster_id": ClusterId(b"other")},
        {"to": NodeId(2)},
        {"sender_id": 1},
    ],
)
def test_foreign_messages_are_dropped_and_counted(changes, harness):
    """Messages from another cluster, for another node or from the node itself are dropped."""
    node = harness()
    sender = changes.pop("sender_id", 2)
    node.hear(sender, 99, Heartbeat(1, 0), **changes)
    assert node.core.term == 1
    assert node.core.statistics()["foreign"] == 1


@pytest.fixture
def lives(harness, membership):
    """Node 1 of three, whose membership names the incarnations 1, 2 and 3."""
    members = tuple(
        Member(node, f"node-{node}:1", "", Incarnation(b"%d" % node)) for node in (1, 2, 3)
    )
    return harness(loaded=first_state(type(membership(1))(members)))


def test_a_member_that_lost_its_disk_is_not_itself_any_more(lives):
    """A member's ID with a new incarnation is ignored, because it has forgotten its votes."""
    ask = RequestVote(LogId(9, 4))
    lives.hear(2, 5, ask, incarnation=b"new")
    assert lives.core.term == 1
    lives.hear(2, 5, ask, incarnation=b"2")
    assert lives.core.term == 5
    lives.hear(9, 6, ask, incarnation=b"anything")
    assert lives.core.term == 6


def test_a_leader_counts_no_answer_of_another_life(lives):
    """Votes and acknowledgements from another incarnation of a member do not count."""
    lives.expire()
    lives.flush()
    lives.hear(2, 2, VoteReply(granted=True), incarnation=b"new")
    assert lives.core.role is RaftRole.CANDIDATE
    lives.hear(2, 2, VoteReply(granted=True), incarnation=b"2")
    assert lives.core.role is RaftRole.LEADER
    lives.flush()
    session = lives.core.progress[NodeId(2)].session
    lives.hear(2, 2, AppendAck(session, 2), incarnation=b"new")
    assert lives.core.commit_index < 2
    lives.hear(2, 2, AppendAck(session, 2), incarnation=b"2")
    assert lives.core.commit_index == 2


def test_who_is_behind_follows_a_leader_in_the_life_that_it_has_now(lives):
    """A node with an old membership follows a leader that has a new incarnation.

    Otherwise the leader could never deliver the newer membership. The response must address the new
    incarnation, or the leader would drop it.
    """
    lives.hear(2, 5, Heartbeat(1, 0), incarnation=b"new")
    lives.flush()
    assert lives.core.leader_id == 2
    (answer,) = [message for message in lives.sent if isinstance(message.body, HeartbeatReply)]
    assert answer.to_incarnation == b"new"
    lives.sent.clear()
    lives.expire()  # Without a leader, the membership determines incarnations again.
    lives.flush()
    asked = {message.to: message.to_incarnation for message in lives.sent}
    assert asked == {2: b"2", 3: b"3"}


def test_a_leader_in_an_older_term_hears_of_the_newer_one_whatever_its_life(lives):
    """A leader with a new incarnation and an older term gets a TermNotice.

    Otherwise the two nodes would never agree on a term.
    """
    lives.hear(3, 7, RequestVote(LogId(0, 0)), incarnation=b"3")
    lives.sent.clear()
    lives.hear(2, 4, Heartbeat(1, 0), incarnation=b"new")
    lives.flush()
    (answer,) = [message for message in lives.sent if message.to == 2]
    assert (answer.term, answer.body, answer.to_incarnation) == (7, TermNotice(), b"")
    assert lives.core.leader_id is None


def test_a_former_leader_forgets_whom_it_had_removed(lives):
    """A former leader does not address a removed node by its old incarnation."""
    lives.expire()
    lives.flush()
    lives.hear(2, 2, VoteReply(granted=True), incarnation=b"2")
    lives.flush()
    session = lives.core.progress[NodeId(2)].session
    lives.hear(2, 2, AppendAck(session, 2), incarnation=b"2")
    lives.core.change_membership(MembershipChange(remove=(NodeId(3),)), token=1)
    lives.take()
    lives.flush()
    lives.hear(2, 3, Heartbeat(1, 0), incarnation=b"2")
    lives.flush()
    lives.sent.clear()
    lives.hear(3, 9, RequestVote(LogId(9, 8)), incarnation=b"new")
    lives.flush()
    assert {message.to_incarnation for message in lives.sent if message.to == 3} == {b""}


def test_answers_to_an_earlier_life_are_dropped(harness):
    """A leader that restarted in its term ignores responses to its earlier requests."""
    node = harness(term=4, voted_for=1)
    node.hear(2, 4, AppendAck(1, 1))
    node.hear(2, 4, VoteReply(True))
    assert node.core.role is RaftRole.FOLLOWER
    assert node.core.statistics()["stale"] == 1


def test_inputs_between_two_takes_share_one_write(harness):
    """Proposals that arrive while the disk is busy share one write, without a timer."""
    node = harness(1)
    node.take()
    node.flush()
    node.flush()
    for token in range(3):
        node.core.propose([b"x"], wall_ms=0, token=token)
        assert node.take(write=False).write is None
    out = node.take()
    assert len(out.write.frames) == 3
    assert node.take().write is None


def test_messages_may_wait_for_a_write_that_is_not_handed_out_yet(harness, frame):
    """A message can wait for a write's ID before that write is issued."""
    node = harness()
    node.core.tick(0)
    node.hear(2, 1, Heartbeat(1, 0))
    message = Message(
        ClusterId(b"test"),
        NodeId(2),
        Incarnation(b""),
        NodeId(1),
        1,
        AppendEntries(1, LogId(1, 1), 0, (frame(2, 1),)),
    )
    node.core.step(message)
    out = node.take(write=False)
    ((write_id, _),) = out.messages_after
    assert node.take().write.write_id == write_id


def test_the_clock_does_not_run_backwards(harness):
    """A tick with an earlier time is treated as the current time."""
    node = harness()
    deadline = node.core.next_deadline
    node.core.tick(100)
    node.core.tick(50)
    node.hear(2, 1, Heartbeat(1, 0))
    assert node.core.next_deadline >= 100 + 150
    assert deadline <= 300


def test_apply_comes_range_by_range(harness):
    """The next range to apply is issued only when the previous one is fully applied."""
    node = harness(1)
    node.take()
    node.flush()
    assert node.flush().apply == (1, 2)
    node.core.propose([b"a"], wall_ms=0, token=1)
    node.take()
    assert node.flush().apply is None
    node.core.on_applied(1)
    assert node.take().apply is None
    node.core.on_applied(2)
    node.core.on_applied(1)
    assert node.take().apply == (3, 3)
    with pytest.raises(InvariantViolation, match="entry 4 was reported as applied"):
        node.core.on_applied(4)


def test_nothing_is_applied_that_the_own_disk_may_forget(harness, frame):
    """Committed entries are applied only once durable, so no snapshot is ahead of the log."""
    node = harness()
    append = AppendEntries(1, LogId(1, 1), 3, (frame(2, 2, "a", "b"),))
    assert node.hear(2, 2, append).apply == (1, 1)
    node.core.on_applied(1)
    assert node.core.commit_index == 3
    assert node.take().apply is None
    assert node.flush().apply == (2, 3)


def test_soft_state_is_told_when_it_changes(harness):
    """The complete soft state is reported once for each change."""
    node = harness()
    out = node.hear(2, 3, Heartbeat(1, 0))
    assert out.soft == (RaftRole.FOLLOWER, 2, 3)
    assert node.hear(2, 3, Heartbeat(1, 0)).soft is None


class TestFailedDisk:
    """A failed write stops the node permanently."""

    def test_tokens_end_and_nothing_leaves(self, harness):
        """After a failed write, proposals end and the node sends nothing."""
        node = harness()
        node.lead()
        node.flush()
        node.core.propose([b"a"], wall_ms=0, token=5)
        write = node.take().write
        node.core.on_write_failed(write.write_id)
        out = node.take()
        assert [(t, type(o)) for t, o in out.finished] == [(5, Unknown)]
        assert out.soft.role is RaftRole.FOLLOWER
        assert (out.messages, out.messages_after, out.write) == ([], [], None)
        assert node.core.failed
        assert node.core.next_deadline is None
        refused = node.core.propose([b"b"], wall_ms=0, token=6)
        assert refused.reason is RefusedReason.FAILED

    def test_it_stays_failed(self, harness):
        """A failed node ignores later write completions and messages."""
        node = harness()
        node.expire()
        node.core.on_write_failed(1)
        node.core.on_written(1)
        node.hear(2, 9, Heartbeat(1, 0))
        assert node.core.term == 2
        assert node.tick(10_000).messages == []


class TestSnapshots:
    """Snapshots of the node's own state, and log compaction."""

    @pytest.fixture
    def busy(self, harness):
        def build(**options):
            node = harness(1, **options)
            node.take()
            node.flush()
            node.core.on_applied(node.flush().apply[1])
            for token in range(10):
                node.core.tick(node.now_ms + token)
                node.core.propose([b"x" * 50], wall_ms=100 + token, token=token)
            node.take()
            node.core.on_applied(node.flush().apply[1])
            return node

        return build

    def test_due_by_entries_or_by_bytes(self, busy):
        """A snapshot is due at either limit, but overdue only at the byte limit."""
        assert not busy().core.snapshot_due
        for options in ({"snapshot_interval_entries": 12}, {"snapshot_interval_bytes": 800}):
            node = busy(**options)
            assert node.core.snapshot_due
            assert node.core.snapshot_overdue == ("snapshot_interval_bytes" in options)
            node.core.on_snapshot_created(node.core.describe_snapshot(12))
            assert not node.core.snapshot_due

    def test_described_with_what_a_restart_needs(self, busy):
        """Snapshot metadata has the term, timestamp and configuration at its index."""
        node = busy()
        meta = node.core.describe_snapshot(7)
        assert (meta.index, meta.term, meta.timestamp_ms) == (7, 2, 104)
        assert meta.membership == node.core.membership
        with pytest.raises(ValueError, match="no snapshot at index 13"):
            node.core.describe_snapshot(13)

    def test_a_trail_of_entries_stays(self, busy):
        """Compaction keeps trailing entries for lagging followers, up to a byte limit."""
        node = busy(snapshot_trailing_entries=4)
        node.core.on_snapshot_created(node.core.describe_snapshot(12))
        assert (node.take().compact_through, node.core.first_index) == (8, 9)
        assert node.core.describe_snapshot(12) == node.core.snapshot
        node = busy(snapshot_trailing_entries=4, snapshot_trailing_bytes=100)
        node.core.on_snapshot_created(node.core.describe_snapshot(12))
        assert node.take().compact_through == 12
        node = busy(snapshot_trailing_entries=50)
        node.core.on_snapshot_created(node.core.describe_snapshot(12))
        assert node.take().compact_through is None

    def test_an_older_one_is_ignored_a_foreign_one_is_refused(self, busy):
        """An older snapshot is ignored, and one that does not match the log is rejected."""
        node = busy()
        older, newer = node.core.describe_snapshot(5), node.core.describe_snapshot(9)
        node.core.on_snapshot_created(newer)
        node.core.on_snapshot_created(older)
        assert node.core.snapshot == newer
        with pytest.raises(InvariantViolation, match="not of this node's state"):
            node.core.on_snapshot_created(dataclasses.replace(newer, index=11, term=9))

    def test_a_restart_goes_on_from_it(self, busy, harness):
        """A restart takes the applied index, timestamp and configuration from the snapshot."""
        node = busy(snapshot_trailing_entries=0)
        meta = node.core.describe_snapshot(12)
        loaded = LoadedState((2, 1), meta, ())
        again = harness(loaded=loaded)
        assert (again.core.applied_index, again.core.commit_index) == (12, 12)
        assert again.core.membership == meta.membership
        again.take()
        again.flush()
        assert again.core.frames(13, 13)[0].timestamp_ms == 109
        assert again.flush().apply == (13, 13)


def test_a_leader_overtaken_by_a_snapshot_loses_only_results(harness, membership, frame):
    """A proposal that a received snapshot covers ends as Unknown."""
    node = harness()
    node.lead()
    node.flush()
    node.hear(2, 2, AppendAck(1, 2))
    node.core.propose([b"a"], wall_ms=0, token=1)
    node.take()
    node.flush()
    node.hear(2, 2, AppendAck(1, 3))
    meta = SnapshotMeta(9, 3, 0, membership(3))
    node.hear(3, 3, InstallSnapshot(1, meta))
    node.flush()
    node.core.on_snapshot_installed(meta)
    ((token, outcome),) = node.take().finished
    assert (token, type(outcome)) == (1, Unknown)
    assert node.core.applied_index == 9


def test_statistics_name_what_is_bounded(harness):
    """Statistics include the log size and the number of open proposals."""
    node = harness(1)
    node.take()
    node.flush()
    node.core.propose([b"a"], wall_ms=0, token=1)
    statistics = node.core.statistics()
    assert (statistics["log_entries"], statistics["open_proposals"]) == (3, 1)
    assert statistics["elections_won"] == 1
    node.take()
    node.core.on_applied(node.flush().apply[1])
    out = node.take()
    assert out.apply is None
    assert out.finished == [(1, Applied(3, 3))]
