"""A disk that is full for a while, refuses to flush, or may not be written to."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.core.output import Write
from conveyor_raft.core.types import HardState, LogIndex, NodeId, Term
from conveyor_raft.errors import DiskFull, Failed, StorageError
from conveyor_raft.storage.disk_space import RESERVE
from conveyor_raft.storage.sqlite import SQLiteLogStorage
from conveyor_raft.testing.crash.operations import (
    Create,
    Flush,
    MakeDirectory,
    Mark,
    Operation,
    Remove,
    WriteBytes,
)
from conveyor_raft.testing.crash.recorder import recording

pytestmark = pytest.mark.asyncio
MakeFrame = Callable[..., Frame]
NEEDS_SPACE = Create | MakeDirectory | WriteBytes


class Disk:
    """Injects errors into operations that need space, or into flushes of matching files."""

    def __init__(self, reason: int = errno.ENOSPC) -> None:
        self.reason = reason
        self.full = False
        self.spared: tuple[str, ...] = ()
        self.no_flush = ""
        self.flush_reason = errno.EIO

    def __call__(self, number: int, operation: Operation) -> None:
        """Raise the configured error before an operation runs."""
        assert not isinstance(operation, Mark)
        if isinstance(operation, Remove) and operation.path.endswith(RESERVE):
            self.full = False
        spared = any(name in operation.path for name in self.spared)
        if self.full and not spared and isinstance(operation, NEEDS_SPACE):
            raise OSError(self.reason, os.strerror(self.reason))
        if self.no_flush and isinstance(operation, Flush) and self.no_flush in operation.path:
            raise OSError(self.flush_reason, os.strerror(self.flush_reason))


def vote(term: int) -> HardState:
    return HardState(Term(term), NodeId(1))


@pytest.mark.parametrize("reason", [errno.ENOSPC, errno.EDQUOT])
async def test_a_full_disk_refuses_keeps_reading_and_heals(
    tmp_path: Path, frame: MakeFrame, membership: Membership, reason: int
) -> None:
    """A full disk fails writes but not reads, and the writes succeed once space is free."""
    disk = Disk(reason)
    storage = SQLiteLogStorage(tmp_path / "data")
    meta = SnapshotMeta(LogIndex(2), Term(1), 1, membership)
    with recording(tmp_path, disk):
        await storage.open(1)
        await storage.write(Write(1, vote(1), None, None, (frame(1, 3),)))
        disk.full = True
        for _ in range(3):
            with pytest.raises(DiskFull):
                await storage.write(Write(2, None, None, None, (frame(4),)))
            with pytest.raises(DiskFull):
                await storage.write(Write(2, vote(2), None, LogIndex(3), (frame(3, term=2),)))
            with pytest.raises(StorageError):
                await storage.snapshots.put(meta, b"state" * 1000)
            await storage.maintain(idle=True)
            assert await storage.get_range(1, 9) == [b"entry 1", b"entry 2", b"entry 3"]
        disk.full = False
        await storage.write(Write(2, vote(2), None, LogIndex(3), (frame(3, term=2),)))
        await storage.snapshots.put(meta, b"state" * 1000)
        await storage.close()
    again = SQLiteLogStorage(tmp_path / "data")
    stored = await again.open(1)
    assert not stored.suspicion
    assert stored.loaded.hard_state == vote(2)
    assert stored.loaded.frames == (frame(1, 2), frame(3, term=2))
    await again.close()


async def test_a_start_on_a_full_disk_works(tmp_path: Path, frame: MakeFrame) -> None:
    """A node starts on a full disk, because its vote files are written in place."""
    disk = Disk()
    with recording(tmp_path, disk):
        storage = SQLiteLogStorage(tmp_path / "data")
        await storage.open(1)
        await storage.write(Write(1, vote(1), None, None, (frame(1, 3),)))
        await storage.close()
        disk.full, disk.spared = True, ("LOCK", "hard.", "-wal")
        full = SQLiteLogStorage(tmp_path / "data")
        stored = await full.open(1)
        assert stored.loaded.frames == (frame(1, 3),)
        disk.spared = ()
        with pytest.raises(DiskFull):
            await full.write(Write(2, None, None, None, (frame(4),)))
        disk.full = False
        await full.write(Write(2, None, None, None, (frame(4),)))
        await full.close()


@pytest.mark.parametrize("reason", [errno.ENOSPC, errno.EDQUOT])
async def test_a_start_on_a_full_disk_that_copies_on_write(
    tmp_path: Path, frame: MakeFrame, reason: int
) -> None:
    """On a full copy-on-write disk, a reserve file provides the space to start."""
    disk = Disk(reason)
    with recording(tmp_path, disk):
        for _ in range(3):  # Each start recreates the reserve.
            storage = SQLiteLogStorage(tmp_path / "data")
            assert not (await storage.open(1)).suspicion
            await storage.close()
            disk.full = True
        (tmp_path / "data" / RESERVE).rename(tmp_path / "gone")
        for _ in range(2):
            with pytest.raises(DiskFull, match="free up disk space or raise the quota"):
                await SQLiteLogStorage(tmp_path / "data").open(1)
        disk.full = False
        storage = SQLiteLogStorage(tmp_path / "data")
        await storage.open(1)
        await storage.write(Write(1, vote(1), None, None, (frame(1),)))
        await storage.close()


async def test_a_flush_that_finds_no_room_says_so(tmp_path: Path, frame: MakeFrame) -> None:
    """A flush that fails for lack of space is fatal, and the error says to free space."""
    disk = Disk()
    storage = SQLiteLogStorage(tmp_path / "data")
    with recording(tmp_path, disk):
        await storage.open(1)
        disk.no_flush, disk.flush_reason = "data", errno.EDQUOT
        with pytest.raises(Failed, match="Free up space on the disk and restart the node"):
            await storage.write(Write(1, None, None, None, (frame(1),)))
        disk.no_flush = ""
        await storage.close()


@pytest.mark.parametrize("name", ["-wal", "hard."])
async def test_a_failed_flush_is_final(tmp_path: Path, frame: MakeFrame, name: str) -> None:
    """After a failed flush all writes fail, and a restart finds the earlier data."""
    disk = Disk()
    storage = SQLiteLogStorage(tmp_path / "data")
    with recording(tmp_path, disk):
        await storage.open(1)
        await storage.write(Write(1, vote(1), None, None, (frame(1),)))
        disk.no_flush = name
        with pytest.raises(Failed):
            await storage.write(Write(2, vote(2), None, None, (frame(2),)))
        disk.no_flush = ""
        for _ in range(2):
            with pytest.raises(Failed):
                await storage.write(Write(3, None, None, None, (frame(2),)))
        await storage.close()
        again = SQLiteLogStorage(tmp_path / "data")
        stored = await again.open(1)
        assert not stored.suspicion
        assert stored.loaded.frames[0] == frame(1)
        await again.close()


async def test_a_directory_that_may_not_be_written_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("os.access", lambda *_: False)
    with pytest.raises(Failed, match="not a directory that this process may write"):
        await SQLiteLogStorage(tmp_path / "data").open(1)


async def test_an_unreadable_disk_is_no_damage(tmp_path: Path, frame: MakeFrame) -> None:
    """An I/O error at startup is not treated as damage, and no database is set aside."""
    disk = Disk()
    with recording(tmp_path, disk):
        storage = SQLiteLogStorage(tmp_path / "data")
        await storage.open(1)
        await storage.write(Write(1, vote(1), None, None, (frame(1),)))
        await storage.close()
        disk.no_flush = "raft.db"
        with pytest.raises(Failed, match=r"cannot be used|cannot write to"):
            broken = SQLiteLogStorage(tmp_path / "data")
            await broken.open(1)
            await broken.write(Write(2, None, None, None, (frame(2),)))
        await broken.close()
        disk.no_flush = ""
        again = SQLiteLogStorage(tmp_path / "data")
        stored = await again.open(1)
        assert not stored.suspicion
        assert again.database_path.name == "raft.db"
        await again.close()
