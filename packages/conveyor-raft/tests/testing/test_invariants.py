"""Each simulator invariant detects a violation and reports it by name."""

from __future__ import annotations

from dataclasses import replace

import pytest

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.messages import AppendAck, Heartbeat, Message
from conveyor_raft.core.output import Write
from conveyor_raft.core.types import EntryKind, HardState, LogIndex, NodeId, RaftRole, Term
from conveyor_raft.machines.sessions import _Session
from conveyor_raft.testing.agreed import Agreed
from conveyor_raft.testing.clients import Clients
from conveyor_raft.testing.omissions import CALM, Without
from conveyor_raft.testing.reach import ReachRules
from conveyor_raft.testing.running import run_seed
from conveyor_raft.testing.violated import Violated
from conveyor_raft.testing.world import World

QUIET = Without(knobs=frozenset(CALM) - {"client_every_ms", "session_clients", "options"})


@pytest.fixture
def world():
    """Three nodes without faults, one of which leads and has committed something."""
    for seed in range(99):
        world = World(seed, without=QUIET)
        if world.knobs.nodes == 3 and world.knobs.options.check_quorum:
            break
    Clients(world)
    while not any(node.core.commit_index > 8 for node in world.nodes.values()):
        world.step()
    return world


def leader_of(world):
    return next(node for node in world.nodes.values() if node.core.role is RaftRole.LEADER)


def follower_of(world):
    return next(node for node in world.nodes.values() if node.core.role is RaftRole.FOLLOWER)


def broken(rule):
    return pytest.raises(Violated, match=f"^{rule}: ")


def test_a_vote_that_changes_within_its_term(world):
    """A vote that changes within its term violates "nothing goes back"."""
    node = follower_of(world)
    node.core._replica.voted_for = NodeId(3 if node.core.voted_for != 3 else 1)
    with broken("nothing goes back"):
        world.invariants.after_event(node)


def test_a_restart_that_forgets_the_vote(world):
    """A vote that is on disk but forgotten after a restart is a violation."""
    node = leader_of(world)
    world.kill(node)
    node.start(world.local(node))
    node.core._replica.voted_for = None
    with broken("nothing goes back"):
        world.invariants.after_event(node)


def test_a_term_that_goes_back(world):
    """A term that decreases without a restart is a violation."""
    node = follower_of(world)
    node.core._replica.term = Term(node.core.term - 1)
    with broken("nothing goes back"):
        world.invariants.after_event(node)


def test_indexes_out_of_order(world):
    """Applying an uncommitted entry is a violation."""
    node = follower_of(world)
    node.core._replica.applied_index = LogIndex(node.core.commit_index + 1)
    with broken("indexes are ordered"):
        world.invariants.after_event(node)


def test_a_snapshot_ahead_of_what_was_applied(world):
    """A snapshot beyond the applied index is a violation unless it is being installed."""
    node = leader_of(world)
    meta = node.core.describe_snapshot(node.core.applied_index)
    node.core._replica.snapshot = meta
    node.core._replica.applied_index = LogIndex(meta.index - 1)
    world.invariants._seen[node.node_id].applied = 0
    with broken("indexes are ordered"):
        world.invariants.after_event(node)


def test_a_write_that_deletes_what_is_committed(world):
    """Truncating a committed entry is a violation unless the same write restores it."""
    node = follower_of(world)
    commit = node.core.commit_index
    write = Write(99, None, None, commit, ())
    with broken("committed entries stay"):
        world.invariants.on_write(node, write)
    (frame,) = node.core.frames(commit, commit)
    world.invariants.on_write(node, write._replace(frames=(frame,)))


def test_an_older_snapshot_in_the_place_of_the_log(world):
    """Replacing the log with a snapshot below the commit index is a violation."""
    node = follower_of(world)
    applied = node.core.applied_index
    meta = replace(node.core.describe_snapshot(applied), index=LogIndex(applied - 1))
    world.invariants._seen[node.node_id].commit = applied
    with broken("committed entries stay"):
        world.invariants.on_write(node, Write(99, None, meta, LogIndex(1), ()))


@pytest.mark.parametrize("on_disk", [True, False])
def test_two_logs_that_differ(world, on_disk):
    """A differing payload, on disk or in memory, violates log matching."""
    node = follower_of(world)
    frames = node.disk.frames if on_disk else node.core._replica.log._frames
    frame = frames[1]
    payloads = [b"!" + payload for payload in frame.payloads()]
    frames[1] = Frame.build(frame.first_index, frame.term, 0, frame.kind, payloads)
    with broken("log matching"):
        world.invariants.compare_logs()


def test_the_whole_logs_are_compared_every_five_hundred_events(world, monkeypatch):
    compared = []
    monkeypatch.setattr(Agreed, "compare", lambda *arguments: compared.append(arguments))
    before = world.events
    while world.events < before + 501:
        world.step()
    assert compared


def test_one_entry_behind_two_others():
    """The same entry after two different predecessors violates log matching."""
    agreed = Agreed()
    frame = Frame.build(LogIndex(5), Term(2), 0, EntryKind.COMMAND, [b"a", b"b"])
    agreed.register(frame, 1)
    agreed.register(frame, 1)
    agreed.register(frame, None)
    with broken("log matching"):
        agreed.register(frame, 2)


def test_a_message_of_a_term_that_is_not_durable(world):
    """Sending a message in a term that is not yet durable is a violation."""
    node = leader_of(world)
    node.disk.hard_state = HardState(Term(node.core.term - 1), None)
    message = Message(*node.identity, NodeId(2), node.core.term, Heartbeat(1, LogIndex(0)))
    with broken("no message is ahead of the disk"):
        world.invariants.on_release(node, message)


def test_a_suspect_node_that_is_trusted_too_early(world):
    """Trusting a suspect node before it has stored the committed entries is a violation."""
    node = follower_of(world)
    world.kill(node)
    node.disk.lose_tail(3, vote=False)
    world.revive(node)
    with broken("trusted when it has caught up"):
        world.invariants.on_recovered(node)


def test_too_much_on_its_way_to_a_follower(world):
    """Too many bytes in flight to a follower violate the memory bound."""
    node = leader_of(world)
    progress = next(iter(node.core.progress.values()))
    progress.state.inflight_bytes = 1 << 40
    with broken("bounded memory"):
        world.invariants.after_event(node)


def test_too_many_reads_wait(world):
    """Too many pending reads violate the memory bound."""
    node = leader_of(world)
    node.core._requests.reads._passing = [(LogIndex(1), 1)] * 70_000
    with broken("bounded memory"):
        world.invariants.compare_logs()


def test_a_session_that_keeps_what_its_client_has(world):
    """Session results that should have been dropped violate the memory bound."""
    machine = leader_of(world).machine
    kept = dict.fromkeys((1, 2), (0, b""))
    machine._layer._sessions[1] = _Session(1_000, 1 << 60, results=kept)
    with broken("bounded memory"):
        machine.capture()


def answer(node, sender):
    return Message(
        node.identity.cluster_id, sender, b"", node.node_id, node.core.term, AppendAck(1, 1)
    )


def test_a_leader_that_nobody_hears(world):
    """A leader that stays without recent responses from a quorum is a violation."""
    node = leader_of(world)
    other = follower_of(world).node_id
    rules, options = ReachRules(), node.options
    patience_ms = options.election_timeout_max_ms + options.heartbeat_interval_ms
    rules.after_take(node, 1_000)
    rules.after_take(node, 1_000 + patience_ms)
    rules.after_step(node, answer(node, other), 1_000 + patience_ms)
    rules.after_take(node, 1_000 + 2 * patience_ms)
    with broken("a leader without a quorum steps down"):
        rules.after_take(node, 1_000 + 2 * patience_ms + 50)


@pytest.mark.long
def test_a_leader_that_never_looks_who_is_there(monkeypatch):
    """The simulator detects a core that always considers its quorum reachable."""
    reached = "conveyor_raft.core.contact.Contact.reached_ms"
    monkeypatch.setattr(reached, lambda self, replica: replica.now_ms)
    rules = {run_seed(seed, events=1_500).rule for seed in range(12)}
    assert "a leader without a quorum steps down" in rules
