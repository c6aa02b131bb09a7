"""A node's directory gets another content at one moment, and keeps its place.

What for: `recover` gives a node another log and another vote. The directory may be a mount point,
as a container's volume is, which can be neither renamed nor replaced; so its files are exchanged.

Rules kept: the vote files decide which of the numbered databases counts (`storage.database`), so
the new database is put beside the old one first, and counts when the vote files are replaced. A
crash between the two leaves one vote of the old life and one of the new, with everything that
either needs: the next start takes the newer one. What is old is removed after that, and is kept
elsewhere by links, which were durable before.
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
    """Lend an empty folder from which files can be moved into a locked data directory.

    It is beside the directory; or in it, if that is a mount point or its parent is closed.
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
    """Begin a data directory whose database has the next number after that of the other one."""
    number = directory.record.database + 1
    for found in directory.path.glob(f"raft.{number}.db*"):
        found.unlink()  # Left by a crash before it counted.
    files = HardStateFiles(fresh)
    try:
        record = HardRecord(directory.record.node_id, secrets.token_bytes(16), database=number)
        files.settle(record)
    finally:
        files.close()


def exchange(directory: DataDirectory, fresh: Path, *, keep: bool) -> Path | None:
    """Let the content of a new directory count in the old one; return where the old content is.

    Snapshots stay: the new log continues the one that counted.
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
            with contextlib.suppress(OSError):  # It takes room, and counts no more.
                found.unlink()
    return former


def _is_near(beside: Path, path: Path) -> bool:
    """Make a folder beside a directory; tell whether files can be moved between the two."""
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
    """Link everything that belongs to the node into a folder of its own; durable on return."""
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
