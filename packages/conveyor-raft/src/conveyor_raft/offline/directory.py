"""Reads a data directory without modifying it.

After a failure, the operator needs to see the data before anything repairs it. Opening the storage
has side effects: SQLite applies its write-ahead log, and the node records what it found. This
module therefore opens a temporary copy. Snapshots can be large and are immutable, so they are read
in place.

The directory is locked meanwhile, so that of a running node is rejected. Only the lock file may
change. On a read-only disk without a lock file, the directory is read unlocked and the result says
so. The temporary copy does not make the node suspect, but an original that is itself a copy is
reported.
"""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import stat
import tempfile
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.core.types import ZERO_ID, EntryKind, LogId, LogIndex
from conveyor_raft.errors import Failed, Missing
from conveyor_raft.offline.ownership import give, owner_of
from conveyor_raft.storage.base import COPIED_REMEDY, Stored
from conveyor_raft.storage.directory import DirectoryLock, refusal
from conveyor_raft.storage.hard_state import HardRecord, HardStateFiles
from conveyor_raft.storage.sqlite import SQLiteLogStorage

_SIGNS = {"hard.0", "hard.1", "raft.db"}
UNLOCKED = (
    "the disk is read-only, so the directory cannot be locked; if a node is using it through "
    "another mount, this output may be incomplete"
)


@dataclass(frozen=True, slots=True)
class Copy:
    """A temporary copy of `original`, made under its lock if `locked` is true."""

    original: Path
    path: Path
    locked: bool


@dataclass(frozen=True, slots=True)
class DataDirectory:
    """The contents of a data directory."""

    path: Path
    record: HardRecord
    stored: Stored
    locked: bool
    """Whether the directory was locked while it was read. If not, see `UNLOCKED`."""

    @property
    def frames(self) -> tuple[Frame, ...]:
        """The retained part of the log."""
        return self.stored.loaded.frames

    @property
    def snapshot(self) -> SnapshotMeta | None:
        """The current snapshot."""
        return self.stored.loaded.snapshot

    @property
    def first_index(self) -> LogIndex:
        """The index of the first retained entry, or 0 if the log is empty."""
        return self.frames[0].first_index if self.frames else LogIndex(0)

    @property
    def last_id(self) -> LogId:
        """The ID of the last entry in the log or the snapshot."""
        ends = [frame.last_id for frame in self.frames[-1:]]
        if self.snapshot is not None:
            ends.append(self.snapshot.last_id)
        return max(ends, default=ZERO_ID)

    @property
    def membership(self) -> Membership | None:
        """The latest membership in the log or the snapshot."""
        for frame in reversed(self.frames):
            if frame.kind is EntryKind.CONFIG:
                return Membership.decode(frame.payloads()[-1])
        return None if self.snapshot is None else self.snapshot.membership

    @property
    def suspicion(self) -> str:
        """A description of acknowledged data that may be lost, or an empty string."""
        stored = self.stored
        return "" if stored.copied or not stored.loaded.suspect else stored.suspicion

    @property
    def copy_explanation(self) -> str:
        """For a copied directory of a node with peers, the consequence and the remedy."""
        alone = self.membership is not None and len(self.membership.electors) == 1
        if alone or not self.record.copied:
            return ""
        return f"{self.record.suspicion}, so the node will not vote; {COPIED_REMEDY}"

    @property
    def timestamp_ms(self) -> int:
        """The log time of the last entry."""
        if self.frames:
            return self.frames[-1].timestamp_ms
        return 0 if self.snapshot is None else self.snapshot.timestamp_ms


def is_directory(path: Path) -> bool:
    """Return whether an existing path is a directory.

    Raises:
        Missing: The path does not exist.
        Failed: The path cannot be accessed.
    """
    try:
        return stat.S_ISDIR(path.stat().st_mode)
    except (FileNotFoundError, NotADirectoryError) as error:
        raise Missing(f"{path} does not exist") from error
    except OSError as error:
        raise refusal(path, error) from error


def check_is_directory(path: Path) -> None:
    """Check that a path is a node's data directory.

    Raises:
        Missing: The path does not exist.
        Failed: The path is not a data directory or cannot be accessed.
    """
    if not is_directory(path):
        raise Failed(f"{path} is not a directory; give a node's data directory")
    try:
        names = {found.name for found in path.iterdir()}
    except OSError as error:
        raise refusal(path, error) from error
    if not names & _SIGNS:
        inside = sorted(found.parent.name for found in path.glob("*/hard.0"))
        hint = f"; it contains these data directories: {', '.join(inside)}" if inside else ""
        raise Failed(f"{path} is not the data directory of a node{hint}")


@contextlib.asynccontextmanager
async def copied(path: Path, *, to_change: bool = False) -> AsyncIterator[Copy]:
    """Lock a directory and yield a temporary copy that links to its snapshots.

    With `to_change`, a read-only disk is rejected immediately, because the caller will modify the
    original afterwards.

    Raises:
        Missing: The path does not exist.
        Locked: A running node is using the directory.
        Failed: The path is not a data directory or cannot be copied.
    """
    check_is_directory(path)
    lock = DirectoryLock(path)
    locked = True
    if to_change:
        lock.acquire()
    else:
        locked = lock.acquire_to_read()
    with contextlib.suppress(Failed):  # A read-only disk may have no lock file.
        give([path / "LOCK"], owner_of(path))
    try:
        with tempfile.TemporaryDirectory(prefix="conveyor-raft-") as folder:
            copy = Copy(path, Path(folder) / "node", locked)
            await asyncio.to_thread(_copy, path, copy.path)
            yield copy
    except OSError as error:
        raise refusal(path, error) from error
    finally:
        lock.release()


async def read_directory(path: Path, *, to_change: bool = False) -> DataDirectory:
    """Return the contents of a data directory. See `copied` for `to_change`.

    Raises:
        StorageError: The directory cannot be read.
    """
    async with copied(path, to_change=to_change) as copy:
        return await read_copy(copy)


async def read_copy(copy: Copy) -> DataDirectory:
    """Return the contents of a temporary copy."""
    record = await asyncio.to_thread(_record, copy.original)
    storage = SQLiteLogStorage(copy.path)
    try:
        stored = await storage.open(record.node_id)
    finally:
        await storage.close()
    return DataDirectory(copy.original, record, stored, copy.locked)


def _record(path: Path) -> HardRecord:
    files = HardStateFiles(path)
    try:
        record = files.load()
    finally:
        files.close()
    if record is None:
        raise Failed("the vote files hard.0 and hard.1 are missing, so the log's owner is unknown")
    return record


def _copy(path: Path, copy: Path) -> None:
    copy.mkdir()
    for found in path.iterdir():
        if found.name == "LOCK" or found.suffix == ".tmp":
            continue
        if found.is_file():
            shutil.copy2(found, copy / found.name)
        elif found.name.startswith("snap-"):
            (copy / found.name).symlink_to(found.resolve())
