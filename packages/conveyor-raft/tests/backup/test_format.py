"""A backup file is self-describing, and is rejected unless it is intact."""

from __future__ import annotations

import hashlib
import io
import struct
from pathlib import Path

import pytest

from conveyor_raft.backup.format import (
    BackupFile,
    BackupHeader,
    BackupMember,
    BackupState,
    read_backup,
    read_header,
    write_backup,
)
from conveyor_raft.errors import BackupDamaged, BackupFailed, BackupUnsuitable

STATE = bytes(range(256)) * 40


def header_of(state: bytes = STATE, index: int = 42) -> BackupHeader:
    return BackupHeader(
        state=BackupState(
            cluster_id="ab" * 32,
            node_id=1,
            index=index,
            term=3,
            timestamp_ms=5,
            visible_index=index,
            machine="key_value",
            members=(BackupMember(node_id=1, raft_address="a:1"),),
        ),
        created_at_ms=1_000,
        state_size=len(state),
        state_sha256=hashlib.sha256(state).hexdigest(),
        description="for a test",
    )


@pytest.fixture
def backup(tmp_path: Path) -> BackupFile:
    return write_backup(tmp_path / "a.backup", header_of(), io.BytesIO(STATE))


def test_what_is_written_is_read(backup: BackupFile) -> None:
    """The header and the state are read back, and no temporary file remains."""
    found = read_backup(backup.path)
    assert found == backup
    assert found.header == header_of()
    assert b"".join(found.state_pieces(999)) == STATE
    assert found.size == backup.path.stat().st_size
    assert [path.name for path in backup.path.parent.iterdir()] == ["a.backup"]


def test_every_cut_is_told_from_a_change(backup: BackupFile) -> None:
    """A truncated or extended file is rejected."""
    data = backup.path.read_bytes()
    for length in [0, 5, 13, 14, 100, backup.state_offset, len(data) - 33, len(data) - 1]:
        backup.path.write_bytes(data[:length])
        with pytest.raises(BackupDamaged):
            read_backup(backup.path)
    backup.path.write_bytes(data + b"x")
    with pytest.raises(BackupDamaged, match="longer than its header says"):
        read_backup(backup.path)


def test_every_flipped_bit_is_noticed(backup: BackupFile) -> None:
    """A flipped bit in any part of the file is detected."""
    data = backup.path.read_bytes()
    for at in [*range(0, backup.state_offset, 7), *range(backup.state_offset, len(data), 501)]:
        changed = bytearray(data)
        changed[at] ^= 1 << at % 8
        backup.path.write_bytes(changed)
        with pytest.raises((BackupDamaged, BackupUnsuitable)):
            read_backup(backup.path)


def test_a_newer_format_is_refused_by_name(backup: BackupFile) -> None:
    data = bytearray(backup.path.read_bytes())
    data[8:10] = struct.pack("<H", 9)
    backup.path.write_bytes(data)
    with pytest.raises(BackupUnsuitable, match="format version 9, but this release supports 1"):
        read_header(backup.path)


def test_a_source_that_lies_leaves_nothing(tmp_path: Path) -> None:
    """State that does not match the announced digest leaves no file."""
    for source in (STATE[:-1], b"y" * len(STATE)):
        with pytest.raises(BackupDamaged):
            write_backup(tmp_path / "a.backup", header_of(), io.BytesIO(source))
    assert list(tmp_path.iterdir()) == []


def test_a_file_that_changes_while_it_is_read_is_noticed(backup: BackupFile) -> None:
    """A change after verification is detected while the state is read."""
    data = bytearray(backup.path.read_bytes())
    data[backup.state_offset + 77] ^= 1
    backup.path.write_bytes(data)
    with pytest.raises(BackupDamaged, match="changed while it was being read"):
        list(backup.state_pieces(1_000))


def test_what_cannot_be_written_is_said(tmp_path: Path) -> None:
    """A missing directory or file raises BackupFailed."""
    with pytest.raises(BackupFailed, match="cannot write"):
        write_backup(tmp_path / "none" / "a.backup", header_of(), io.BytesIO(STATE))
    with pytest.raises(BackupFailed, match="cannot read"):
        read_backup(tmp_path / "none.backup")
