"""The backup directory of a node.

A backup ID from a caller can never refer to a path outside the directory. Incomplete files have
temporary names and are deleted after a failure. Free space is checked before writing, because a
full disk would also block the node's log. These methods block, so call them in a thread.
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
"""The disk space that a backup must leave free for the log."""


class ListedBackup(NamedTuple):
    """One file in the directory. If it is unreadable, `header` is None and `problem` says why."""

    backup_id: str
    size: int
    header: BackupHeader | None
    problem: str


class BackupStore:
    """The backups in one directory, which is created on first use.

    Use only one store per directory, because the constructor deletes all temporary files.
    """

    def __init__(self, directory: Path, *, spare_bytes: int = SPARE_BYTES) -> None:
        self.directory = directory
        self._spare_bytes = spare_bytes
        for left_over in directory.glob("*.tmp"):  # Left behind by a killed process.
            with suppress(OSError):
                left_over.unlink()

    def write(self, header: BackupHeader, source: BinaryIO) -> BackupFile:
        """Store a state as a backup.

        Raises:
            BackupFailed: The disk is too full or the write failed. Nothing was stored.
        """
        self._make_room(header.state_size)
        return write_backup(self._path(header.backup_id), header, source)

    def list(self) -> list[ListedBackup]:
        """Return the backups, newest first, reading only their headers."""
        if not self.directory.is_dir():
            return []
        found = []
        for path in self.directory.glob(f"*{SUFFIX}"):
            with suppress(FileNotFoundError):
                found.append(_listed(path))
        return sorted(found, key=_age)

    def get(self, backup_id: str) -> BackupFile:
        """Verify and return a backup.

        Raises:
            BackupNotFound: No backup has this ID.
            BackupDamaged: The file is corrupt.
        """
        return read_backup(self._existing(backup_id))

    def delete(self, backup_id: str) -> None:
        """Delete a backup.

        Raises:
            BackupNotFound: No backup has this ID.
        """
        path = self._existing(backup_id)
        try:
            path.unlink()
            fsync_directory(self.directory)
        except OSError as error:
            raise BackupFailed(f"cannot delete {path}: {error}") from error

    def spool(self, size: int, name: str) -> Upload:
        """Check the free space and start receiving a file of `size` bytes."""
        self._make_room(size)
        return Upload(self.directory / f"upload-{name}.tmp", size, self._path)

    def _make_room(self, size: int) -> None:
        try:
            make_directory(self.directory)
        except Exception as error:
            raise BackupFailed(f"cannot create the backup directory: {error}") from error
        free = shutil.disk_usage(self.directory).free
        if size + self._spare_bytes > free:
            raise BackupFailed(
                f"the disk of {self.directory} has {free} bytes free, but the backup needs {size} "
                f"and {self._spare_bytes} are reserved for the log; delete old backups or free up "
                "space"
            )

    def _path(self, backup_id: str) -> Path:
        if not _NAME.fullmatch(backup_id):
            raise BackupNotFound(
                f"{backup_id!r} is not a valid backup ID; list the backups to see their IDs"
            )
        return self.directory / f"{backup_id}{SUFFIX}"

    def _existing(self, backup_id: str) -> Path:
        path = self._path(backup_id)
        if path.is_symlink() or not path.is_file():
            raise BackupNotFound(
                f"there is no backup {backup_id!r} in {self.directory}; list the backups to see "
                "their IDs"
            )
        return path


class Upload:
    """A file that is being received. `close` deletes it unless `finish` succeeded."""

    def __init__(self, path: Path, size: int, place: Callable[[str], Path]) -> None:
        self._path = path
        self._size = size
        self._place = place
        self._have = 0
        try:
            self._file = open_anew(path)
        except OSError as error:
            raise BackupFailed(f"cannot write {path}: {error}; nothing was stored") from error

    def append(self, data: bytes) -> None:
        """Append the next chunk.

        Raises:
            BackupDamaged: The data exceeds the announced size.
            BackupFailed: The write failed.
        """
        self._have += len(data)
        if self._have > self._size:
            raise BackupDamaged(
                f"received more than the announced {self._size} bytes; nothing was stored"
            )
        try:
            self._file.write(data)
        except OSError as error:
            raise BackupFailed(f"cannot write {self._path}: {error}; nothing was stored") from error

    def finish(self) -> BackupFile:
        """Verify the received file and store it durably.

        Raises:
            BackupError: The file is not an intact backup, or the write failed. Nothing was stored.
        """
        if self._have != self._size:
            raise BackupDamaged(
                f"the upload ended at byte {self._have} of {self._size}; nothing was stored, so "
                "upload it again"
            )
        try:
            self._file.flush()
            os.fsync(self._file.fileno())
        except OSError as error:
            raise BackupFailed(f"cannot write {self._path}: {error}; nothing was stored") from error
        self._file.close()
        return keep_backup(self._path, self._place(read_header(self._path).backup_id))

    def close(self) -> None:
        """Close and delete the temporary file."""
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
