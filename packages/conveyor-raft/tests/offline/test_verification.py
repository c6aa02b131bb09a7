"""Verification checks every part of a data directory and names any damage."""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path

import pytest

from conveyor_raft import KeyValueStateMachine, Locked, RaftConfig, RaftNode
from conveyor_raft.errors import Failed, Missing
from conveyor_raft.offline.directory import read_directory
from conveyor_raft.offline.verification import Finding, verify_backup, verify_directory


def content(path: Path) -> dict[str, bytes]:
    """Every file but the lock."""
    return {
        str(found.relative_to(path)): found.read_bytes()
        for found in sorted(path.rglob("*"))
        if found.is_file() and found.name != "LOCK"
    }


def verified(path: Path) -> list[Finding]:
    before = content(path)
    findings = asyncio.run(verify_directory(path))
    assert content(path) == before, "verifying changed something"
    return findings


def damaged(path: Path) -> set[str]:
    return {finding.part for finding in verified(path) if finding.verdict == "damaged"}


def test_a_whole_directory_is_whole(left: Path) -> None:
    """An intact directory gets one "ok" finding for each part, and is not modified."""
    findings = verified(left)
    assert [finding.part for finding in findings] == [
        "votes",
        "log",
        "watermark",
        "snapshot",
        "backup",
    ]
    assert {finding.verdict for finding in findings} == {"ok"}


def test_what_is_there_is_shown(left: Path) -> None:
    """Inspection reports identity, log, snapshot and membership without changing a file."""
    before = content(left)
    found = asyncio.run(read_directory(left))
    assert content(left) == before
    assert found.record.node_id == 3
    assert found.snapshot is not None
    assert found.last_id.index > found.snapshot.index > found.first_index > 1
    assert found.membership is not None
    assert [member.node_id for member in found.membership.members] == [3]
    assert found.suspicion == ""
    assert found.timestamp_ms > 0


def flip(path: Path, at: int) -> None:
    data = bytearray(path.read_bytes())
    data[at] ^= 0x10
    path.write_bytes(data)


def files(path: Path, pattern: str) -> list[Path]:
    return sorted(found for found in path.glob(pattern) if found.is_file())


def test_flips_are_found(left: Path, tmp_path: Path) -> None:
    """A flipped bit in the snapshot, its metadata, a backup or both vote files is found."""
    cases = {
        "snap-*/data": {"snapshot"},
        "snap-*/about": {"snapshot"},
        "backups/*": {"backup"},
    }
    for pattern, parts in cases.items():
        copy = tmp_path / "copy"
        shutil.rmtree(copy, ignore_errors=True)
        shutil.copytree(left, copy)
        (found,) = files(copy, pattern)
        flip(found, found.stat().st_size // 2)
        assert parts <= damaged(copy), pattern
    copy = tmp_path / "votes"
    shutil.copytree(left, copy)
    for vote in files(copy, "hard.?"):
        flip(vote, 40)
    assert "votes" in damaged(copy)


def test_a_log_that_lost_its_end_is_found(left: Path) -> None:
    """An old log under newer vote files is reported, as acknowledged entries are missing."""
    old = left.with_name("old")
    shutil.copytree(left, old)

    async def go_on() -> None:
        from conveyor_raft import KeyValueCommand

        config = RaftConfig(node_id=3, data_dir=left)
        async with RaftNode(config, KeyValueStateMachine()) as node:
            for number in range(20):
                await node.propose(KeyValueCommand.put(f"later{number}", b"y"))

    asyncio.run(go_on())
    for found in left.glob("raft*.db*"):
        found.unlink()
    for found in old.glob("raft*.db*"):
        shutil.copy2(found, left / found.name)
    findings = {finding.part: finding for finding in verified(left)}
    assert findings["log"].verdict == "damaged" or findings["watermark"].verdict == "damaged"


def test_left_overs_are_notes(left: Path) -> None:
    """An unreferenced snapshot is reported as a note, not as damage."""
    shutil.copytree(next(left.glob("snap-*")), left / "snap-00000000000000000001-left")
    notes = [finding for finding in verified(left) if finding.verdict == "note"]
    assert len(notes) == 1
    assert "left over" in notes[0].detail


def test_a_running_node_keeps_its_directory(tmp_path: Path) -> None:
    """The directory of a running node is locked against verification."""

    async def try_it() -> None:
        config = RaftConfig(node_id=1, data_dir=tmp_path / "n")
        async with RaftNode(config, KeyValueStateMachine()):
            with pytest.raises(Locked):
                await verify_directory(tmp_path / "n")

    asyncio.run(try_it())


def test_what_is_no_directory_of_a_node_is_said(left: Path) -> None:
    """A path that is not a data directory is rejected, listing any that it contains."""
    with pytest.raises(Missing, match="does not exist"):
        asyncio.run(verify_directory(left / "nothing"))
    for path, said in (
        (left / "hard.0", "is not a directory"),
        (left / "backups", "is not the data directory"),
        (left.parent, "contains these data directories: node"),
    ):
        with pytest.raises(Failed, match=said):
            asyncio.run(verify_directory(path))


def test_backups_are_verified_alone(left: Path) -> None:
    """A backup file can be verified without a data directory."""
    (file,) = files(left / "backups", "*.backup")
    assert [finding.verdict for finding in asyncio.run(verify_backup(file))] == ["ok"]
    flip(file, file.stat().st_size - 50)
    assert [finding.verdict for finding in asyncio.run(verify_backup(file))] == ["damaged"]
