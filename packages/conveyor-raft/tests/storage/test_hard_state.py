"""The vote and the seal survive any single torn write, and any single damage."""

from __future__ import annotations

import hashlib
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from conveyor_raft.errors import Corrupt, WrongIdentity
from conveyor_raft.storage.hard_state import HardRecord, HardStateFiles

FIRST = HardRecord(node_id=3, incarnation=b"i" * 16)


def reopen(directory: Path) -> HardRecord | None:
    files = HardStateFiles(directory)
    try:
        return files.load()
    finally:
        files.close()


def test_nothing_there_is_not_an_error(tmp_path: Path) -> None:
    assert reopen(tmp_path) is None


def test_the_last_stored_record_is_read_back(tmp_path: Path) -> None:
    """Each store replaces the record, including a change to no vote."""
    files = HardStateFiles(tmp_path)
    files.settle(FIRST)
    assert reopen(tmp_path) == FIRST
    for term in range(1, 6):
        record = replace(FIRST, term=term, voted_for=None if term % 2 else 2, seal_index=term * 10)
        files.store(record)
        assert reopen(tmp_path) == record
    files.close()


def spoiled(whole: bytes) -> list[bytes]:
    """Return variants whose first sector is truncated or corrupted."""
    garbled = []
    for position in range(0, 512, 31):
        copy = bytearray(whole)
        copy[position] ^= 0x40
        garbled += [bytes(copy), whole[:position]]
    return garbled


@pytest.mark.parametrize("name", ["hard.0", "hard.1"])
def test_damage_to_one_slot_loses_nothing(tmp_path: Path, name: str) -> None:
    """Both slots hold the record, so either can be lost."""
    files = HardStateFiles(tmp_path)
    files.settle(FIRST)
    record = replace(FIRST, term=2, voted_for=2, cluster_id=b"c" * 32, seal_index=9, seal_chain=7)
    files.store(record)
    files.close()
    whole = (tmp_path / name).read_bytes()
    for data in spoiled(whole):
        (tmp_path / name).write_bytes(data)
        assert reopen(tmp_path) == record
    (tmp_path / name).unlink()
    assert reopen(tmp_path) == record


def test_a_torn_write_leaves_the_record_before_it(tmp_path: Path) -> None:
    """The first slot is written and flushed before the second is touched."""
    files = HardStateFiles(tmp_path)
    files.settle(FIRST)
    before = replace(FIRST, term=1, voted_for=1)
    files.store(before)
    older = (tmp_path / "hard.1").read_bytes()
    files.store(replace(FIRST, term=2, voted_for=2))
    files.close()
    newer = (tmp_path / "hard.0").read_bytes()
    (tmp_path / "hard.1").write_bytes(older)
    assert reopen(tmp_path) == replace(FIRST, term=2, voted_for=2)
    for data in spoiled(newer):
        (tmp_path / "hard.0").write_bytes(data)
        assert reopen(tmp_path) == before


def test_a_noted_seal_costs_no_vote(tmp_path: Path) -> None:
    """A seal is written to one slot only, and losing that slot keeps the vote."""
    files = HardStateFiles(tmp_path)
    files.settle(FIRST)
    voted = replace(FIRST, term=3, voted_for=1)
    files.store(voted)
    files.note_seal(41, 5)
    files.note_seal(42, 6)
    files.sync()
    files.close()
    assert reopen(tmp_path) == replace(voted, seal_index=42, seal_chain=6)
    (tmp_path / "hard.0").write_bytes(b"")
    assert reopen(tmp_path) == voted


def test_settling_restores_both_slots(tmp_path: Path) -> None:
    """A start recreates a missing slot at its full size."""
    files = HardStateFiles(tmp_path)
    files.settle(replace(FIRST, term=4))
    files.close()
    (tmp_path / "hard.1").unlink()
    again = HardStateFiles(tmp_path)
    record = again.load()
    assert record is not None
    again.settle(record)
    again.close()
    (tmp_path / "hard.0").unlink()
    assert reopen(tmp_path) == record
    assert (tmp_path / "hard.1").stat().st_size == 4096


def test_a_copy_of_the_directory_is_recognised(tmp_path: Path) -> None:
    """A copied directory is flagged as a copy, and the original is not."""
    original = tmp_path / "original"
    original.mkdir()
    files = HardStateFiles(original)
    files.settle(FIRST)
    files.close()
    shutil.copytree(original, tmp_path / "copy")
    record = reopen(tmp_path / "copy")
    assert record is not None
    assert record.copied
    assert "is a copy" in record.suspicion
    assert reopen(original) == FIRST


def test_two_unreadable_slots_are_refused_with_the_remedy(tmp_path: Path) -> None:
    """A node that does not know its vote must not vote."""
    files = HardStateFiles(tmp_path)
    files.settle(FIRST)
    files.close()
    for name in ("hard.0", "hard.1"):
        (tmp_path / name).write_bytes(b"\0" * 4096)
    assert reopen(tmp_path) is None  # No log yet: a crash during creation.
    (tmp_path / "raft.db").write_bytes(b"")
    with pytest.raises(Corrupt, match="add it under a new ID"):
        reopen(tmp_path)


def test_a_record_of_another_release_is_told_from_damage(tmp_path: Path) -> None:
    """A valid digest with an unknown magic number raises WrongIdentity, not Corrupt."""
    files = HardStateFiles(tmp_path)
    files.settle(FIRST)
    files.close()
    for name in ("hard.0", "hard.1"):
        body = b"CVHARD07" + (tmp_path / name).read_bytes()[8:480]
        (tmp_path / name).write_bytes(body + hashlib.sha256(body).digest())
    with pytest.raises(WrongIdentity, match=r"CVHARD07.*run the release that wrote it"):
        reopen(tmp_path)
