"""Detects a full disk, and reserves a little space for that case.

A full disk is recoverable: existing data is intact, the failed write has no effect, and it can be
retried when there is space.

* SQLite distinguishes a full disk from other failures, but reports an exceeded quota (`EDQUOT`) as
  a generic I/O error. So this module probes the file system with a small write. It flushes that
  write, because network file systems report the error only then.
* Copy-on-write file systems (btrfs, ZFS) need free space even to overwrite data, so on a full disk
  a node could not start and report the problem. `Reserve` holds space for that.
"""

from __future__ import annotations

import errno
import os
import sqlite3
from contextlib import suppress
from pathlib import Path

from conveyor_raft.errors import DiskFull

NO_ROOM = frozenset({errno.ENOSPC, errno.EDQUOT})
"""The error numbers for a full disk and an exceeded quota."""
RESERVE = "RESERVE"
_PERHAPS_FULL = {
    sqlite3.SQLITE_IOERR_WRITE,
    sqlite3.SQLITE_IOERR_TRUNCATE,
    sqlite3.SQLITE_CANTOPEN,
}
_BYTES = 64 * 1024


def no_room(what: str, directory: Path) -> DiskFull:
    """Return the `DiskFull` error for `what`, with a remedy."""
    return DiskFull(
        f"no space is left for the {what} in {directory}; free up disk space or raise the quota, "
        "but do not delete anything in that directory"
    )


def found_no_room(error: Exception, directory: Path) -> bool:
    """Return whether a SQLite error means that the directory's disk or quota is full."""
    code = getattr(error, "sqlite_errorcode", 0)
    if code & 0xFF == sqlite3.SQLITE_FULL:
        return True
    return code in _PERHAPS_FULL and is_full(directory)


def is_full(directory: Path) -> bool:
    """Return whether a small write to a temporary file fails for lack of space."""
    path = directory / f"room-{os.getpid()}"
    try:
        handle = os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        try:
            path.unlink()
            written = os.pwrite(handle, bytes(_BYTES), 0)
            os.fsync(handle)
        finally:
            os.close(handle)
    except OSError as error:
        return error.errno in NO_ROOM
    return written < _BYTES


class Reserve:
    """A file that holds space until it is needed. Its methods block; use a thread."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / RESERVE

    def keep(self) -> None:
        """Create the file if it is missing and there is space. It need not be durable."""
        if self._path.exists():
            return
        try:
            self._path.write_bytes(os.urandom(_BYTES))  # Random data cannot be compressed.
        except OSError:
            with suppress(OSError):
                self._path.unlink()

    def spend_if_full(self) -> bool:
        """Delete the file if the disk is full, and return whether that freed space."""
        if not self._path.exists() or not is_full(self._path.parent):
            return False
        self._path.unlink()
        return True
