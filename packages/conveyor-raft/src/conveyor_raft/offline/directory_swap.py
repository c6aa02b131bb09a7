"""Atomically replaces the contents of a data directory in place.

`recover` gives a node a new log and vote. The directory may be a mount point, such as a container
volume, which cannot be renamed or replaced, so its files are swapped instead.

The vote files select one of the numbered databases (`storage.database`). The new database is first
placed next to the old one, and takes effect when the vote files are replaced. A crash between the
two renames leaves one old and one new vote file, each with all the data that it needs, and the next
start uses the newer one. The old files are deleted afterwards. If they are to be kept, they are
durably hard-linked elsewhere first.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import secrets
import shutil
from collections.abc import Iterator
from fnmatch import fnmatch
from pathlib import Path

from conveyor_raft.offline.directory import DataDirectory
from conveyor_raft.offline.ownership import give, owner_of
from conveyor_raft.storage.hard_state import HardRecord, HardStateFiles, fsync_directory
from conveyor_raft.storage.snapshot_files import SnapshotFiles

_VOTES = ("hard.0", "hard.1")
_DATABASES = "raft*.db*"
_SNAPSHOTS = "snap-*"
_KEPT = (*_VOTES, _DATABASES, _SNAPSHOTS, "backups")


@contextlib.contextmanager
def workplace(path: Path) -> Iterator[Path]:
    """Yield an empty directory on the same file system as a locked data directory.

    It is a sibling of the data directory, or a subdirectory if that is a mount point or its parent
    is not writable.
    """
    beside, within = path.with_name(f"{path.name}.recovering"), path / "recovering.tmp"
    for place in (beside, within):
        shutil.rmtree(place, ignore_errors=True)
    try:
        yield beside if _is_near(beside, path) else _made(within)
    finally:
        for place in (beside, within):
            shutil.rmtree(place, ignore_errors=True)


def number_database(directory: DataDirectory, fresh: Path) -> None:
    """Initialize `fresh` with the database number after that of `directory`."""
    number = directory.record.database + 1
    for found in directory.path.glob(f"raft.{number}.db*"):
        found.unlink()  # Left by an attempt that crashed before the swap.
    files = HardStateFiles(fresh)
    try:
        record = HardRecord(directory.record.node_id, secrets.token_bytes(16), database=number)
        files.settle(record)
    finally:
        files.close()


def exchange(directory: DataDirectory, fresh: Path, *, keep: bool) -> Path | None:
    """Move the contents of `fresh` into the directory, and return where the old ones are.

    The current snapshot stays, because the new log continues from it.
    """
    path = directory.path
    give((fresh, *fresh.rglob("*")), owner_of(path))
    former = _kept(path, within=fresh.parent == path) if keep else None
    old = {*path.glob(_DATABASES), *path.glob(_SNAPSHOTS)}
    if directory.snapshot is not None:
        old.discard(SnapshotFiles(path).path(directory.snapshot))
    for found in fresh.glob(_DATABASES):
        found.rename(path / found.name)
    fsync_directory(path)
    for name in _VOTES:
        (fresh / name).replace(path / name)
    fsync_directory(path)
    for found in old:
        if found.is_dir():
            shutil.rmtree(found, ignore_errors=True)
        else:
            with contextlib.suppress(OSError):  # The file is unused and only wastes space.
                found.unlink()
    return former


def _is_near(beside: Path, path: Path) -> bool:
    """Create a sibling directory, and return whether files can be moved between the two."""
    try:
        _made(beside)
        os.link(path / "LOCK", beside / "LOCK")
        (beside / "LOCK").unlink()
    except OSError:
        return False
    return True


def _made(folder: Path) -> Path:
    folder.mkdir(mode=0o700)
    return folder


def _kept(path: Path, *, within: bool) -> Path:
    """Durably hard-link the node's files into a new directory, and return its path."""
    stem = path / "before-recover" if within else path.with_name(f"{path.name}.before-recover")
    names = (stem.with_name(f"{stem.name}-{number}") for number in itertools.count(1))
    former = next(name for name in names if not name.exists())

    def others(folder: str, names: list[str]) -> set[str]:
        if Path(folder) != path:
            return set()
        return {name for name in names if not any(fnmatch(name, kept) for kept in _KEPT)}

    try:
        shutil.copytree(path, former, copy_function=os.link, ignore=others)
        content = (former, *former.rglob("*"))
        give(content, owner_of(path))
        for found in (former.parent, *content):
            if found.is_dir():
                fsync_directory(found)
    except OSError:
        shutil.rmtree(former, ignore_errors=True)
        raise
    return former
