"""Room on the disk: whether it is used up, and a little that is kept for the day when it is.

What for: a full disk is no broken one. What was there before is kept, nothing of the write that
failed counts, and it may be tried again when there is room.

* SQLite tells a full disk apart from other failures, but not an exceeded quota (EDQUOT): that is an
  I/O error to it, and it keeps the reason to itself. So the file system is asked by a small write
  of our own, which is flushed, because network file systems refuse no earlier.
* File systems that copy on write (btrfs, ZFS) need new room to replace what is there, and so a node
  could not even start on a full one, to say what is wrong. `Reserve` is room for that.
"""

from __future__ import annotations

import errno
import os
import sqlite3
from contextlib import suppress
from pathlib import Path

from conveyor_raft.errors import DiskFull

NO_ROOM = frozenset({errno.ENOSPC, errno.EDQUOT})
"""What the system answers when the disk, or somebody's share of it, is used up."""
RESERVE = "RESERVE"
_PERHAPS_FULL = {
    sqlite3.SQLITE_IOERR_WRITE,
    sqlite3.SQLITE_IOERR_TRUNCATE,
    sqlite3.SQLITE_CANTOPEN,
}
_BYTES = 64 * 1024


def no_room(what: str, directory: Path) -> DiskFull:
    """Return the error that says what has no room, and what to do."""
    return DiskFull(
        f"no space is left for the {what} in {directory}; free some on its disk, or raise the"
        " quota, and delete nothing in it"
    )


def found_no_room(error: Exception, directory: Path) -> bool:
    """Return whether an error of SQLite means that nothing more fits into a directory."""
    code = getattr(error, "sqlite_errorcode", 0)
    if code & 0xFF == sqlite3.SQLITE_FULL:
        return True
    return code in _PERHAPS_FULL and is_full(directory)


def is_full(directory: Path) -> bool:
    """Write a little into a file that nobody else sees, and that is gone afterwards."""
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
    """A file that takes room until that is needed. Blocking: call it from a thread."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / RESERVE

    def keep(self) -> None:
        """Make the file, if there is none and room for it; it need not be durable."""
        if self._path.exists():
            return
        try:
            self._path.write_bytes(os.urandom(_BYTES))  # Nothing that could be compressed.
        except OSError:
            with suppress(OSError):
                self._path.unlink()

    def spend_if_full(self) -> bool:
        """Give the room back if there is no other; return whether there was any."""
        if not self._path.exists() or not is_full(self._path.parent):
            return False
        self._path.unlink()
        return True
