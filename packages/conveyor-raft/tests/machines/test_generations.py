"""Restoring state through the log is atomic and starts a new generation."""

from __future__ import annotations

import hashlib
from typing import Any

import pytest

from conveyor_raft import CommandRejected, KeyValueCommand, KeyValueStateMachine
from conveyor_raft.errors import SessionExpired
from conveyor_raft.machines.base import Entry
from conveyor_raft.machines.generations import (
    INDEX_GAP,
    RESTORE_BYTES_MAX,
    AbandonRestore,
    BeginGeneration,
    BeginRestore,
    FinishRestore,
    Generations,
    RestorePiece,
    decode_generation_command,
    encode_generation_command,
    pack_piece,
)
from conveyor_raft.machines.session_commands import InSession, OpenSession
from conveyor_raft.machines.sessions import HEAD_BYTES, SessionLayer, describe_state
from conveyor_raft.machines.snapshotting import snapshot_bytes


class Log:
    """Applies commands in order, encoding and decoding each."""

    def __init__(self, machine: Any = None) -> None:
        self.layer: SessionLayer[Any, Any, Any] = SessionLayer(machine or KeyValueStateMachine())
        self.index = 0
        self.now_ms = 1_000

    def apply(self, command: Any) -> Any:
        self.index += 1
        self.now_ms += 1
        decoded = self.layer.decode_command(self.layer.encode_command(command))
        return self.layer.apply(Entry(self.index, 1, self.now_ms, decoded))

    def snapshot(self) -> bytes:
        return snapshot_bytes(self.layer.snapshot())

    def restore(self, data: bytes, *, visible: int = 0, foreign: bool = False, pieces: int = 3):
        digest = hashlib.sha256(data).digest()
        number = self.apply(BeginRestore(len(data), digest, visible, foreign))
        size = len(data) // pieces + 1
        for at in range(pieces):
            piece = pack_piece(data[at * size : (at + 1) * size])
            self.apply(RestorePiece(number, at, piece))
        return self.apply(FinishRestore(number))


class Noting(KeyValueStateMachine):
    """Records the indexes and generations that it sees."""

    def __init__(self) -> None:
        super().__init__()
        self.indexes: list[int] = []
        self.generations: list[tuple[int, int]] = []

    def apply(self, entry: Any) -> Any:
        self.indexes.append(entry.index)
        return super().apply(entry)

    def begin_generation(self, entry: Entry[int]) -> None:
        self.generations.append((entry.index, entry.command))


COMMANDS = [
    BeginRestore(7, b"d" * 32, 9, True),
    RestorePiece(3, 4, b"data"),
    FinishRestore(3),
    AbandonRestore(3),
    BeginGeneration(5),
]


@pytest.mark.parametrize("command", COMMANDS)
def test_steps_survive_the_log(command: Any) -> None:
    assert decode_generation_command(encode_generation_command(command)) == command


@pytest.mark.parametrize("command", COMMANDS)
def test_a_step_that_was_cut_is_refused(command: Any) -> None:
    """A truncated restore command is rejected."""
    data = encode_generation_command(command)
    with pytest.raises(ValueError, match="cannot decode"):
        decode_generation_command(data[:8])


def test_a_restored_state_replaces_the_present_one_and_counts_up() -> None:
    """A restore undoes all later changes at one entry and increments the generation."""
    log = Log(Noting())
    log.apply(KeyValueCommand.put("a", b"1"))
    backup = log.snapshot()
    log.apply(KeyValueCommand.put("a", b"2"))
    log.apply(KeyValueCommand.put("b", b"2"))
    assert log.layer.generation == 1
    assert log.restore(backup, visible=1) == 2
    assert dict(log.layer.state) == {"a": b"1"}
    assert (log.layer.generation, log.layer.shift) == (2, 0)
    assert log.layer.inner.generations == [(log.index, 2)]


def test_until_its_last_entry_nothing_is_visible() -> None:
    """An abandoned restore changes nothing and cannot be finished."""
    log = Log()
    backup = log.snapshot()
    log.apply(KeyValueCommand.put("a", b"1"))
    number = log.apply(BeginRestore(len(backup), hashlib.sha256(backup).digest(), 0, False))
    log.apply(RestorePiece(number, 0, pack_piece(backup)))
    assert dict(log.layer.state) == {"a": b"1"}
    log.apply(AbandonRestore(number))
    with pytest.raises(CommandRejected) as refused:
        log.apply(FinishRestore(number))
    assert refused.value.code == "restore_unknown"
    assert (dict(log.layer.state), log.layer.generation) == ({"a": b"1"}, 1)


def test_sessions_end_with_their_generation() -> None:
    """After a restore, an existing session raises SessionExpired."""
    log = Log()
    session = log.apply(OpenSession(60_000))
    backup = log.snapshot()
    assert log.apply(InSession(session, 1, 0, KeyValueCommand.put("a", b"1"))).changed
    log.restore(backup, visible=1)
    with pytest.raises(SessionExpired):
        log.apply(InSession(session, 1, 0, KeyValueCommand.put("a", b"1")))
    assert dict(log.layer.state) == {}


def test_visible_indexes_never_go_back_in_a_new_cluster() -> None:
    """In a restored cluster, visible indexes start above all those of the old cluster."""
    old = Log()
    for _ in range(50):
        old.apply(KeyValueCommand.put("a", b"1"))
    backup = old.snapshot()
    new = Log(Noting())
    new.restore(backup, visible=50, foreign=True)
    new.apply(KeyValueCommand.put("b", b"1"))
    assert new.layer.inner.indexes[-1] > 50 + INDEX_GAP
    assert new.layer.inner.generations == [(50 + INDEX_GAP, 2)]
    assert new.apply(OpenSession(60_000)) == new.index + new.layer.shift


def test_a_generation_may_begin_with_the_state_as_it_is() -> None:
    """BeginGeneration keeps the state, ends sessions and leaves a gap in the indexes."""
    log = Log()
    log.apply(KeyValueCommand.put("a", b"1"))
    session = log.apply(OpenSession(60_000))
    assert log.apply(BeginGeneration(100)) == 2
    assert dict(log.layer.state) == {"a": b"1"}
    with pytest.raises(SessionExpired):
        log.apply(InSession(session, 1, 0, KeyValueCommand.put("a", b"1")))
    assert log.apply(OpenSession(60_000)) == log.index + 100


def refusal(log: Log, command: Any) -> str:
    with pytest.raises(CommandRejected) as refused:
        log.apply(command)
    return refused.value.code


def test_what_is_wrong_is_refused_and_changes_nothing() -> None:
    """A restore with missing, corrupt, oversized or foreign data leaves the state unchanged."""
    log = Log()
    log.apply(KeyValueCommand.put("a", b"1"))
    data = log.snapshot()
    digest = hashlib.sha256(data).digest()
    begin = BeginRestore(len(data), digest, 0, False)

    number = log.apply(begin)
    assert refusal(log, RestorePiece(number, 1, b"")) == "restore_gap"
    assert refusal(log, FinishRestore(number)) == "restore_incomplete"
    log.apply(RestorePiece(number, 0, b"no zlib"))
    assert refusal(log, FinishRestore(number)) == "restore_damaged"

    number = log.apply(begin)
    log.apply(RestorePiece(number, 0, pack_piece(data + b"more")))
    assert refusal(log, FinishRestore(number)) == "restore_damaged"

    number = log.apply(begin._replace(digest=b"x" * 32))
    log.apply(RestorePiece(number, 0, pack_piece(data)))
    assert refusal(log, FinishRestore(number)) == "restore_damaged"

    assert refusal(log, begin._replace(size=RESTORE_BYTES_MAX + 1)) == "restore_too_large"

    foreign = data[:-3] + b"\xff\xff\xff"
    with pytest.raises(CommandRejected, match="cannot restore the state"):
        log.restore(foreign[: len(foreign) // 2])
    assert (dict(log.layer.state), log.layer.generation) == ({"a": b"1"}, 1)


def test_a_piece_that_comes_twice_counts_once() -> None:
    """Resending a piece whose outcome is unknown is safe."""
    log = Log()
    data = log.snapshot()
    number = log.apply(BeginRestore(len(data), hashlib.sha256(data).digest(), 0, False))
    for _ in range(3):
        log.apply(RestorePiece(number, 0, pack_piece(data)))
    assert log.apply(FinishRestore(number)) == 2


def test_a_restoration_goes_on_from_a_snapshot() -> None:
    """A node that catches up by snapshot during a restore reaches the same state."""
    log, late = Log(), Log()
    log.apply(KeyValueCommand.put("a", b"1"))
    data = log.snapshot()
    number = log.apply(BeginRestore(len(data), hashlib.sha256(data).digest(), 0, False))
    log.apply(RestorePiece(number, 0, pack_piece(data[:5])))
    late.layer.restore(log.snapshot())
    late.index, late.now_ms = log.index, log.now_ms
    for one in (log, late):
        one.apply(RestorePiece(number, 1, pack_piece(data[5:])))
        assert one.apply(FinishRestore(number)) == 2
    assert log.snapshot() == late.snapshot()


def test_what_was_given_up_is_forgotten_with_time() -> None:
    """An unfinished restore expires, so that it does not stay in snapshots forever."""
    log = Log()
    small = len(log.snapshot())
    number = log.apply(BeginRestore(1, b"d" * 32, 0, False))
    log.apply(RestorePiece(number, 0, b"x" * 10_000))
    assert len(log.snapshot()) > 10_000
    log.now_ms += 3_600_000
    log.apply(KeyValueCommand.delete("a"))
    assert len(log.snapshot()) < small + 100


def test_a_snapshot_says_its_generation_first() -> None:
    """A snapshot's generation can be read from its first bytes, without the state."""
    log = Log()
    log.apply(BeginGeneration(7))
    head = describe_state(log.snapshot()[:HEAD_BYTES])
    assert (head.generation, head.shift, head.timestamp_ms) == (2, 7, log.now_ms)
    with pytest.raises(ValueError, match="run the release"):
        describe_state(b"\xff\xff" + b"\0" * HEAD_BYTES)
    assert Generations().number == 1


def test_snapshots_of_before_generations_are_restored() -> None:
    """A snapshot in the format that predates generations restores as generation 1."""
    log = Log()
    version_1 = b"\x01\x00" + (5).to_bytes(8, "little") + (0).to_bytes(4, "little")
    inner = KeyValueStateMachine()
    log.layer.restore(version_1 + snapshot_bytes(inner.snapshot()))
    assert (log.layer.generation, dict(log.layer.state)) == (1, {})
