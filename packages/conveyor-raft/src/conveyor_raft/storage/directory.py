"""Durable creation and exclusive locking of the data directory.

The lock uses `flock`, so it is released however the process ends, and a leftover lock file never
prevents a start. Forked children do not inherit it.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
from pathlib import Path

from conveyor_raft.errors import Failed, Locked
from conveyor_raft.storage.hard_state import fsync_directory
from conveyor_raft.support.forks import disown_descriptor, own_descriptor

_MOVES = {
    errno.EACCES: "run this as the user that owns it, or with sudo",
    errno.EPERM: "run this as the user that owns it, or with sudo",
    errno.EROFS: "mount it read-write",
    errno.ENOSPC: "free up disk space",
    errno.EDQUOT: "free up disk space",
}


def refusal(path: Path, error: OSError) -> Failed:
    """Convert an `OSError` on a path to a `Failed` error with a remedy."""
    move = _MOVES.get(error.errno or 0, "check the disk")
    return Failed(f"cannot use {path}: {error}; {move}")


def make_directory(path: Path) -> list[Path]:
    """Durably create a directory and its parents, accessible only to the owner.

    Returns:
        The directories that were created.

    Raises:
        Failed: The directory cannot be created or is not writable.
    """
    missing = [folder for folder in (path, *path.parents) if not folder.exists()]
    try:
        for folder in reversed(missing):
            with contextlib.suppress(FileExistsError):
                folder.mkdir(mode=0o700)
            fsync_directory(folder.parent)
    except OSError as error:
        raise Failed(f"cannot create the data directory {path}: {error}") from error
    if not path.is_dir() or not os.access(path, os.W_OK | os.X_OK):
        raise Failed(
            f"{path} is not a directory that this process may write to; check the path and its "
            "permissions"
        )
    return missing


class DirectoryLock:
    """An exclusive lock on a directory."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / "LOCK"
        self._handle: int | None = None

    def acquire(self) -> None:
        """Acquire the lock.

        Raises:
            Locked: Another process holds it. The message gives its ID.
            Failed: The lock file cannot be opened or locked.
        """
        try:
            handle = self._take(os.O_RDWR | os.O_CREAT)
        except OSError as error:
            raise refusal(self._path.parent, error) from error
        with contextlib.suppress(OSError):  # The process ID is only informational.
            os.ftruncate(handle, 0)
            os.pwrite(handle, str(os.getpid()).encode(), 0)

    def acquire_to_read(self) -> bool:
        """Acquire the lock for reading if possible, and return whether it is held.

        On a read-only disk, the lock file cannot be created. An existing one is locked, to detect a
        node that writes to the same disk through another mount.

        Raises:
            Locked: See `acquire`.
            Failed: See `acquire`.
        """
        try:
            read_only = os.statvfs(self._path.parent).f_flag & os.ST_RDONLY
        except OSError as error:
            raise refusal(self._path.parent, error) from error
        if not read_only:
            self.acquire()
            return True
        with contextlib.suppress(OSError):
            self._take(os.O_RDONLY)
        return self._handle is not None

    def _take(self, flags: int) -> int:
        """Open and lock the file, and return its descriptor."""
        handle = os.open(self._path, flags, 0o600)
        try:
            fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            owner = os.read(handle, 32).decode(errors="replace").strip() or "unknown"
            os.close(handle)
            who = f"process {owner}"
            if owner.isdecimal() and not _is_alive(int(owner)):
                who = f"a process that {who} left behind (find it with `fuser {self._path}`)"
            raise Locked(
                f"{self._path.parent} is in use by {who}; stop it, or give this node its own data "
                "directory"
            ) from error
        except OSError:
            os.close(handle)
            raise
        self._handle = handle
        own_descriptor(handle)
        return handle

    def release(self) -> None:
        """Release the lock, if it is held."""
        if self._handle is not None:
            disown_descriptor(self._handle)
            with contextlib.suppress(OSError):  # A child may have inherited it despite `forks`.
                fcntl.flock(self._handle, fcntl.LOCK_UN)
            os.close(self._handle)
            self._handle = None


def _is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except OSError:
        return True
    return True
