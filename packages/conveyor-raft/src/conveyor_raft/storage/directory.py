"""The data directory itself: made durably, and used by one process at a time.

Rules kept: the lock is the kernel's (`flock`), so it ends with the process however it ends, and a
lock file that was left behind never keeps a node from starting. Forked children have no part in it.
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
    errno.EROFS: "mount it for writing",
    errno.ENOSPC: "make room",
    errno.EDQUOT: "make room",
}


def refusal(path: Path, error: OSError) -> Failed:
    """Return what it means that the system does not let this process use a directory or file."""
    move = _MOVES.get(error.errno or 0, "correct the disk")
    return Failed(f"cannot use {path}: {error}; {move}")


def make_directory(path: Path) -> list[Path]:
    """Make the directory and its parents, for the owner alone, and make the names durable.

    Returns those that were not there before.

    Raises:
        Failed: it cannot be made, or cannot be written.
    """
    missing = [folder for folder in (path, *path.parents) if not folder.exists()]
    try:
        for folder in reversed(missing):
            with contextlib.suppress(FileExistsError):
                folder.mkdir(mode=0o700)
            fsync_directory(folder.parent)
    except OSError as error:
        raise Failed(f"cannot make the data directory {path}: {error}") from error
    if not path.is_dir() or not os.access(path, os.W_OK | os.X_OK):
        raise Failed(f"{path} is not a directory that this process may write; correct it")
    return missing


class DirectoryLock:
    """An exclusive lock on a directory."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / "LOCK"
        self._handle: int | None = None

    def acquire(self) -> None:
        """Take the lock.

        Raises:
            Locked: a process has it, which the text names.
            Failed: this process cannot lock anything there.
        """
        try:
            handle = self._take(os.O_RDWR | os.O_CREAT)
        except OSError as error:
            raise refusal(self._path.parent, error) from error
        with contextlib.suppress(OSError):  # It is for people; the lock is the kernel's.
            os.ftruncate(handle, 0)
            os.pwrite(handle, str(os.getpid()).encode(), 0)

    def acquire_to_read(self) -> bool:
        """Take the lock for a look; return whether there is one.

        On a read-only disk none can be made. One that a node has left there is taken, so that a
        node is noticed which writes to the same disk through another mount.

        Raises:
            Locked, Failed: as for `acquire`.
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
        """Open the file and lock it; return the handle."""
        handle = os.open(self._path, flags, 0o600)
        try:
            fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            owner = os.read(handle, 32).decode(errors="replace").strip() or "unknown"
            os.close(handle)
            who = f"the process {owner}"
            if owner.isdecimal() and not _is_alive(int(owner)):
                who = f"a process that {who} has left behind (`fuser {self._path}` names it)"
            raise Locked(
                f"{self._path.parent} is in use by {who};"
                " stop it, or give this node a data directory of its own"
            ) from error
        except OSError:
            os.close(handle)
            raise
        self._handle = handle
        own_descriptor(handle)
        return handle

    def release(self) -> None:
        """Give the lock back, if it is held."""
        if self._handle is not None:
            disown_descriptor(self._handle)
            with contextlib.suppress(OSError):  # For copies that were made past `forks`.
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
