"""When root runs offline commands, the node's own user can still open its files."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from conveyor_raft import Member, NodeId
from conveyor_raft.backup.format import read_backup
from conveyor_raft.offline.directory import read_directory
from conveyor_raft.offline.recovery import recover, seed
from conveyor_raft.offline.verification import verify
from conveyor_raft.storage import copy_detection

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
NOBODY = 65534


def everything(*folders: Path) -> list[Path]:
    return [found for folder in folders for found in (folder, *folder.rglob("*"))]


def users(*folders: Path) -> set[tuple[int, int]]:
    """Return the owners and groups of the directories and their contents."""
    statuses = [found.stat() for found in everything(*folders)]
    return {(status.st_uid, status.st_gid) for status in statuses}


@pytest.fixture
def foreign(left: Path) -> Path:
    """The directory of a node that another user runs."""
    for found in everything(left):
        os.chown(found, NOBODY, NOBODY)
    return left


def test_a_recovered_directory_is_the_nodes(foreign: Path) -> None:
    """The recovered directory and the preserved original belong to the node's user."""
    former = asyncio.run(recover(foreign)).former
    assert former is not None
    assert users(foreign, former) == {(NOBODY, NOBODY)}


@pytest.mark.parametrize("look", [read_directory, verify])
def test_a_look_leaves_no_lock_that_is_roots(
    foreign: Path, look: Callable[[Path], Awaitable[object]]
) -> None:
    """The lock file, the only file that inspection creates, belongs to the node's user."""
    (foreign / "LOCK").unlink()

    async def work() -> None:
        await look(foreign)

    asyncio.run(work())
    assert (foreign / "LOCK").exists()
    assert users(foreign) == {(NOBODY, NOBODY)}


def test_a_restored_directory_is_no_copy_on_any_disk(
    left: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Setting the owner of a restored directory does not mark it as a copy, even on FUSE."""
    monkeypatch.setattr(copy_detection, "_birth", lambda _: 0)
    monkeypatch.setattr(copy_detection, "_is_fuse", lambda _: True)
    (tmp_path / "volume").mkdir()
    os.chown(tmp_path / "volume", NOBODY, NOBODY)
    (file,) = (left / "backups").iterdir()
    members = [Member(NodeId(3), "a:1"), Member(NodeId(4), "b:1")]
    asyncio.run(seed(tmp_path / "volume", read_backup(file), 3, members))
    assert not asyncio.run(read_directory(tmp_path / "volume")).record.copied


@pytest.mark.parametrize("where", [".", "nodes/1"])
def test_a_restored_directory_is_the_folders_owners(left: Path, tmp_path: Path, where: str) -> None:
    """Restored files belong to the volume's owner, and `lost+found` is left unchanged."""
    volume, disks_own = tmp_path / "volume", tmp_path / "volume" / "lost+found"
    disks_own.mkdir(parents=True)
    os.chown(volume, NOBODY, NOBODY)
    (file,) = (left / "backups").iterdir()
    asyncio.run(seed(volume / where, read_backup(file), 3, [Member(NodeId(3), "a:1")]))
    assert users(disks_own) == {(0, 0)}
    disks_own.rmdir()
    assert (volume / where / "hard.0").exists()
    assert users(volume) == {(NOBODY, NOBODY)}
