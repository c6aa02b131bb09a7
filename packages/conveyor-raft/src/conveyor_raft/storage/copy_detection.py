"""Detects whether a data directory is a copy.

A copy lacks whatever its original acknowledged afterwards, and its contents cannot reveal that.
File metadata can, because copying tools cannot preserve it. The best available indicator decides:

1. The birth time. A copy has its own, even if it replaces the original. Remounting the disk
   preserves it.
2. Otherwise, the status change time of the marker file `ORIGINAL`, which is never modified. If it
   matches, the file is the original. A mismatch is inconclusive, because the directory's owner may
   have changed.
3. Then the inode number, although a copy can reuse that of a just-deleted file. It is ignored on
   FUSE, where each mount may renumber its files from 1.

Some file systems derive these times from ones that any program can set, which is detected by
setting those. Some also store times with less precision than they first report.
"""

from __future__ import annotations

import ctypes
import hashlib
import os
import struct
import sys
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

MARK = "ORIGINAL"
_MARK_TEXT = b"Leave this file alone: its times tell this data directory from a copy of it.\n"
_MAGIC = b"CVPLACE1"
_LAYOUT = struct.Struct("<8sqq")
_SECOND = 1_000_000_000
_LONG_AGO = 5_000 * 86_400 * _SECOND
_EMPTY_PATH, _ASK_THE_SERVER, _BIRTH = 0x1000, 0x2000, 0x800  # See statx(2).
_FUSE = 0x65735546  # See statfs(2).


class _FileIdentity(NamedTuple):
    """Times in nanoseconds since the Unix epoch, or 0 if the file system lacks them."""

    born: int = 0
    mark_changed: int = 0


def note_place(file: int, directory: Path) -> bytes:
    """Return the 56 bytes to store in an open file to distinguish it from a copy.

    This overwrites the file's modification time, so write to the file afterwards.
    """
    with suppress(PermissionError):  # Write access does not imply ownership.
        os.utime(file, ns=(_LONG_AGO, _LONG_AGO))
    born = _genuine(_birth(file))
    signs = _FileIdentity(born, 0 if born else _mark(directory))
    body = _LAYOUT.pack(_MAGIC, *signs)
    return body + hashlib.sha256(body).digest()


def is_original(path: Path, inode: int, note: bytes) -> bool:
    """Return whether a file is the original that recorded this inode and note."""
    then = _signs(note)
    with path.open("rb") as file:
        born, status = _birth(file.fileno()), os.fstat(file.fileno())
    if then.born and born:
        return _same(then.born, born)
    with suppress(OSError):
        if _same(then.mark_changed, (path.parent / MARK).stat().st_ctime_ns):
            return True
    return status.st_ino == inode and not (then.mark_changed and _is_fuse(path))


def _signs(note: bytes) -> _FileIdentity:
    """Parse a note. Files from the first release have none, which gives zeros."""
    body, digest = note[: _LAYOUT.size], note[_LAYOUT.size : _LAYOUT.size + 32]
    if body[:8] != _MAGIC or hashlib.sha256(body).digest() != digest:
        return _FileIdentity()
    return _FileIdentity(*_LAYOUT.unpack(body)[1:])


def _mark(directory: Path) -> int:
    """Return the marker file's status change time, creating the file if necessary."""
    path = directory / MARK
    try:
        if not path.exists():
            path.write_bytes(_MARK_TEXT)
            os.utime(path, ns=(_LONG_AGO, _LONG_AGO))
        return _genuine(path.stat().st_ctime_ns)
    except OSError:
        return 0  # The disk is full. The next start retries.


def _is_fuse(path: Path) -> bool:
    """Return whether the path is on a FUSE file system."""
    statfs = getattr(ctypes.CDLL(None), "statfs", None)
    answer = ctypes.create_string_buffer(256)
    found = sys.platform == "linux" and statfs is not None and not statfs(bytes(path), answer)
    return found and ctypes.c_long.from_buffer(answer).value == _FUSE


def _birth(file: int) -> int:
    """Return the birth time of an open file, or 0 if it is unknown."""
    if seconds := getattr(os.fstat(file), "st_birthtime", None):  # Not available on Linux.
        return int(seconds * _SECOND)
    statx = getattr(ctypes.CDLL(None), "statx", None)
    answer = ctypes.create_string_buffer(256)
    if statx is None or statx(file, b"", _EMPTY_PATH | _ASK_THE_SERVER, _BIRTH, answer):
        return 0
    seconds, nanoseconds = struct.unpack_from("=qI", answer, 80)
    known = struct.unpack_from("=I", answer)[0] & _BIRTH
    return int(seconds * _SECOND + nanoseconds) if known else 0


def _genuine(moment: int) -> int:
    """Return a time, or 0 if it merely mirrors the modification time that was set."""
    return moment if moment > _LONG_AGO + 2 * _SECOND else 0


def _same(then: int, now: int) -> bool:
    """Compare times, allowing for rounding to 2 s on FAT and to 10 ms elsewhere."""
    return then == now or (now % (_SECOND // 100) == 0 and 0 <= then - now < 2 * _SECOND)
