"""A directory of backups, on the node that took or received them.

Rules kept: a name that a caller gives never leads out of the directory; what is incomplete has a
temporary name and is gone after a failure; room is looked at before a byte is written, because a
full disk would stop the node itself. Blocking: call it from a thread.
"""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, NamedTuple

from conveyor_raft.backup.format import (
    SUFFIX,
    BackupFile,
    BackupHeader,
    keep_backup,
    open_anew,
    read_backup,
    read_header,
    write_backup,
)
from conveyor_raft.errors import (
    BackupDamaged,
    BackupError,
    BackupFailed,
    BackupNotFound,
)
from conveyor_raft.storage.directory import make_directory
from conveyor_raft.storage.hard_state import fsync_directory

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,99}")
SPARE_BYTES = 64 * 1024 * 1024
"""What a backup leaves free on the disk, for the log."""


class ListedBackup(NamedTuple):
    """One file of the directory; without a header it could not be read, as `problem` says."""

    backup_id: str
    size: int
    header: BackupHeader | None
    problem: str


class BackupStore:
    """The backups in one directory; it is made when it is first needed.

    One at a time for each directory: what is half written when it begins is nobody's, and goes.
    """

    def __init__(self, directory: Path, *, spare_bytes: int = SPARE_BYTES) -> None:
        self.directory = directory
        self._spare_bytes = spare_bytes
        for left_over in directory.glob("*.tmp"):  # Of a process that was killed.
            with suppress(OSError):
                left_over.unlink()

    def write(self, header: BackupHeader, source: BinaryIO) -> BackupFile:
        """Keep a state as a backup.

        Raises:
            BackupFailed: there is no room, or the disk refused; nothing was kept.
        """
        self._make_room(header.state_size)
        return write_backup(self._path(header.backup_id), header, source)

    def list(self) -> list[ListedBackup]:
        """Return what is there, the newest first; the states are not read."""
        if not self.directory.is_dir():
            return []
        found = []
        for path in self.directory.glob(f"*{SUFFIX}"):
            with suppress(FileNotFoundError):
                found.append(_listed(path))
        return sorted(found, key=_age)

    def get(self, backup_id: str) -> BackupFile:
        """Check a backup and return it.

        Raises:
            BackupNotFound: there is none of that name.
            BackupDamaged: it is not what was written.
        """
        return read_backup(self._existing(backup_id))

    def delete(self, backup_id: str) -> None:
        """Delete a backup.

        Raises:
            BackupNotFound: there is none of that name.
        """
        path = self._existing(backup_id)
        try:
            path.unlink()
            fsync_directory(self.directory)
        except OSError as error:
            raise BackupFailed(f"cannot delete {path}: {error}") from error

    def spool(self, size: int, name: str) -> Upload:
        """Make room for a file that arrives in pieces."""
        self._make_room(size)
        return Upload(self.directory / f"upload-{name}.tmp", size, self._path)

    def _make_room(self, size: int) -> None:
        try:
            make_directory(self.directory)
        except Exception as error:
            raise BackupFailed(f"no directory for backups: {error}") from error
        free = shutil.disk_usage(self.directory).free
        if size + self._spare_bytes > free:
            raise BackupFailed(
                f"the disk of {self.directory} has {free} bytes free; the backup needs {size}, and"
                f" {self._spare_bytes} stay free for the log. Delete old backups, or free space"
            )

    def _path(self, backup_id: str) -> Path:
        if not _NAME.fullmatch(backup_id):
            raise BackupNotFound(f"{backup_id!r} is no name of a backup; list them")
        return self.directory / f"{backup_id}{SUFFIX}"

    def _existing(self, backup_id: str) -> Path:
        path = self._path(backup_id)
        if path.is_symlink() or not path.is_file():
            raise BackupNotFound(f"there is no backup {backup_id!r} in {self.directory}; list them")
        return path


class Upload:
    """A file that arrives; `close` forgets it unless it was finished."""

    def __init__(self, path: Path, size: int, place: Callable[[str], Path]) -> None:
        self._path = path
        self._size = size
        self._place = place
        self._have = 0
        try:
            self._file = open_anew(path)
        except OSError as error:
            raise BackupFailed(f"cannot write {path}: {error}; nothing was kept") from error

    def append(self, data: bytes) -> None:
        """Keep what comes next.

        Raises:
            BackupDamaged: that is more than was announced.
            BackupFailed: the disk refused.
        """
        self._have += len(data)
        if self._have > self._size:
            raise BackupDamaged(
                f"more than the announced {self._size} bytes arrive; nothing was kept"
            )
        try:
            self._file.write(data)
        except OSError as error:
            raise BackupFailed(f"cannot write {self._path}: {error}; nothing was kept") from error

    def finish(self) -> BackupFile:
        """Check what has arrived, and keep it; durable on return.

        Raises:
            BackupError: it is no whole backup, or the disk refused; nothing was kept.
        """
        if self._have != self._size:
            raise BackupDamaged(
                f"the upload ended at byte {self._have} of {self._size}; nothing was kept, upload"
                " it again"
            )
        try:
            self._file.flush()
            os.fsync(self._file.fileno())
        except OSError as error:
            raise BackupFailed(f"cannot write {self._path}: {error}; nothing was kept") from error
        self._file.close()
        return keep_backup(self._path, self._place(read_header(self._path).backup_id))

    def close(self) -> None:
        """Let go of it."""
        with suppress(OSError):
            self._file.close()
        with suppress(OSError):
            self._path.unlink(missing_ok=True)


def _listed(path: Path) -> ListedBackup:
    name, size = path.name.removesuffix(SUFFIX), path.stat().st_size
    try:
        return ListedBackup(name, size, read_header(path), "")
    except BackupError as error:
        return ListedBackup(name, size, None, str(error))


def _age(listed: ListedBackup) -> tuple[int, str]:
    return (0 if listed.header is None else -listed.header.created_at_ms, listed.backup_id)
