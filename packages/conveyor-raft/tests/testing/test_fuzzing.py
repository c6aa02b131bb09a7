"""A short run of the fuzzer, which sends messages that no correct node would."""

from __future__ import annotations

import re
from collections import Counter

import pytest

from conveyor_raft.core.messages import AppendEntries, Heartbeat, Message
from conveyor_raft.core.types import (
    ClusterId,
    Incarnation,
    LogId,
    LogIndex,
    NodeId,
    RaftRole,
    Term,
)
from conveyor_raft.testing.chance import Chance
from conveyor_raft.testing.clients import Clients
from conveyor_raft.testing.fuzzing import decode_anything, fork, main, run_case
from conveyor_raft.testing.mutations import change_fields, damage
from conveyor_raft.testing.world import World
from conveyor_raft.transport import codec
from conveyor_raft.wire import raft_pb2 as pb

APPEND = Message(
    ClusterId(b"c"),
    NodeId(1),
    Incarnation(b"i"),
    NodeId(2),
    Term(3),
    AppendEntries(1, LogId(LogIndex(4), Term(1)), LogIndex(3), ()),
)


@pytest.mark.long
def test_nothing_that_is_promised_breaks():
    """Every kind of bad input is tried, and all simulator invariants hold."""
    tried = Counter()
    assert [run_case(case, tried) for case in range(6)] == [""] * 6
    for kind in ("foreign", "refused", "again", "stranger", "forged", "damaged", "lies"):
        assert tried[kind] > 50, kind
    assert tried["lies: InvariantViolation"]
    assert tried["no message"]
    assert tried["message all the same"]


def test_a_gate_that_lets_everything_through_is_noticed(monkeypatch):
    """The fuzzer detects a core that does not check the envelope."""
    monkeypatch.setattr("conveyor_raft.core.envelope.is_meant", lambda *_: True)
    failures = (run_case(case, Counter()) for case in range(20))
    assert any("foreign messages change nothing" in failure for failure in failures)


def test_strangers_that_are_counted_are_noticed(monkeypatch):
    """The fuzzer detects a leader that counts acknowledgements from non-members."""

    def of_anybody(self, replica, message, session):
        return self.progress.get(message.sender) or next(iter(self.progress.values()), None)

    monkeypatch.setattr("conveyor_raft.core.leader.Leader._progress_of", of_anybody)
    failures = (run_case(case, Counter()) for case in range(20))
    assert any("durable on a quorum" in failure for failure in failures)


def test_a_decoder_that_raises_something_else_is_noticed(monkeypatch):
    """The fuzzer detects a decoder that raises an undocumented exception."""

    def decode(data):
        raise IndexError("short")

    monkeypatch.setattr("conveyor_raft.testing.fuzzing._DECODERS", (("frame", decode),))
    with pytest.raises(IndexError):
        decode_anything(b"", Counter())


@pytest.mark.long
def test_a_case_is_repeated_by_its_number(capsys, monkeypatch):
    """A failing case prints a command that replays it."""
    assert main(["--case", "3"]) == 0
    assert "case 3: everything was as promised" in capsys.readouterr().out
    monkeypatch.setattr("conveyor_raft.core.envelope.is_meant", lambda *_: True)
    for seed in range(20):
        if main(["--minutes", "0", "--seed", str(seed)]):
            break
    replay = re.search(
        r"replay: python -m conveyor_raft.testing.fuzzing (.*)", capsys.readouterr().out
    )
    with pytest.raises(AssertionError):
        main(replay[1].split())


def test_a_case_that_does_not_end_has_failed(capsys, monkeypatch):
    """A case fails when it exceeds its CPU time limit, regardless of machine load."""
    monkeypatch.setattr("conveyor_raft.testing.fuzzing._CASE_SECONDS_MAX", 0.05)
    assert main(["--minutes", "0", "--seed", "5"]) == 1
    assert "TimeoutError: the case has taken 0.05 s of CPU" in capsys.readouterr().out


@pytest.mark.long
def test_the_command_says_what_it_tried(capsys):
    """The command reports the number of cases and of each kind of input."""
    assert main(["--minutes", "0", "--seed", "5"]) == 0
    out = capsys.readouterr().out
    assert re.search(r"1 cases from 5 on, 0 failed\n  .*foreign [\d,]+, .*stranger", out)


def test_a_fork_changes_nothing_in_what_it_was_made_of():
    """Inputs to a forked core do not affect the original."""
    world = World(next(seed for seed in range(99) if World(seed).knobs.nodes == 3))
    Clients(world)
    while not any(node.core.commit_index > 5 for node in world.nodes.values()):
        world.step()
    for node in world.nodes.values():
        core = node.core
        before = core.term, core.role, core.last_id, core.commit_index, core.next_deadline
        copied = fork(core)
        copied.step(APPEND._replace(term=Term(99)))
        copied.tick(10**6)
        copied.take()
        assert (core.term, core.role, core.last_id, core.commit_index, core.next_deadline) == before
    assert any(node.core.role is RaftRole.LEADER for node in world.nodes.values())


def test_changed_fields_are_messages_still():
    """Mutated messages are varied and still parse."""
    changed = set()
    for seed in range(200):
        wire = codec.encode_message(APPEND)
        change_fields(wire, Chance(seed), 2)
        changed.add(pb.Message.FromString(wire.SerializeToString()).SerializeToString())
    assert len(changed) > 50
    wire = codec.encode_message(APPEND._replace(body=Heartbeat(1, LogIndex(1), 1)))
    change_fields(wire, Chance(1), 0)
    assert wire.heartbeat.beat == 1


def test_damage_is_of_every_kind():
    """`damage` produces varied results and accepts empty input."""
    results = {damage(b"0123456789", Chance(seed)) for seed in range(200)}
    assert len(results) > 100
    assert all(isinstance(damage(b"", Chance(seed)), bytes) for seed in range(50))
