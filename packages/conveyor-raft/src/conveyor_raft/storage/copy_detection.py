"""Is a file the one that was written, or a copy of it?

What for: a copy lacks what its original promised after it was made, and its content cannot say so.
What the disk knows of a file does: a program that copies files cannot take that along.

Rules kept: the best sign that the disk has decides.

1. The time of birth. A copy has one of its own, also where it takes the place of its original; a
   file whose disk is mounted again, or elsewhere, keeps it.
2. Else the last change of the status of `ORIGINAL`, a file that nobody touches. If it is the same,
   so is the file. It may be another one because somebody gave the directory to another user.
3. Then the number of the inode, which may be that of a file that was deleted a moment ago. It says
   nothing on FUSE, where each mount may number its files anew, from 1.

A disk may make up its times from those that any program can set: that is found out by setting them.
It may also keep them less exactly than it says at first.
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
_EMPTY_PATH, _ASK_THE_SERVER, _BIRTH = 0x1000, 0x2000, 0x800  # of statx(2)
_FUSE = 0x65735546  # of statfs(2)


class _FileIdentity(NamedTuple):
    """Moments in nanoseconds since 1970; 0: the disk does not know."""

    born: int = 0
    mark_changed: int = 0


def note_place(file: int, directory: Path) -> bytes:
    """Return what an open file has to say within it to be told from a copy: 56 bytes.

    Its time of modification is lost, so write to it afterwards.
    """
    with suppress(PermissionError):  # Who may write to a file need not own it.
        os.utime(file, ns=(_LONG_AGO, _LONG_AGO))
    born = _genuine(_birth(file))
    signs = _FileIdentity(born, 0 if born else _mark(directory))
    body = _LAYOUT.pack(_MAGIC, *signs)
    return body + hashlib.sha256(body).digest()


def is_original(path: Path, inode: int, note: bytes) -> bool:
    """Tell whether a file is the one that had this inode and this note when it was written."""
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
    """Return what a note says; nothing if it is none, as in files of the first release."""
    body, digest = note[: _LAYOUT.size], note[_LAYOUT.size : _LAYOUT.size + 32]
    if body[:8] != _MAGIC or hashlib.sha256(body).digest() != digest:
        return _FileIdentity()
    return _FileIdentity(*_LAYOUT.unpack(body)[1:])


def _mark(directory: Path) -> int:
    """Return when the mark was changed last; make it if there is none."""
    path = directory / MARK
    try:
        if not path.exists():
            path.write_bytes(_MARK_TEXT)
            os.utime(path, ns=(_LONG_AGO, _LONG_AGO))
        return _genuine(path.stat().st_ctime_ns)
    except OSError:
        return 0  # The disk is full: the next start tries again.


def _is_fuse(path: Path) -> bool:
    """Tell whether a program serves the file system, and not the kernel."""
    statfs = getattr(ctypes.CDLL(None), "statfs", None)
    answer = ctypes.create_string_buffer(256)
    found = sys.platform == "linux" and statfs is not None and not statfs(bytes(path), answer)
    return found and ctypes.c_long.from_buffer(answer).value == _FUSE


def _birth(file: int) -> int:
    """Return when an open file was made."""
    if seconds := getattr(os.fstat(file), "st_birthtime", None):  # not on Linux
        return int(seconds * _SECOND)
    statx = getattr(ctypes.CDLL(None), "statx", None)
    answer = ctypes.create_string_buffer(256)
    if statx is None or statx(file, b"", _EMPTY_PATH | _ASK_THE_SERVER, _BIRTH, answer):
        return 0
    seconds, nanoseconds = struct.unpack_from("=qI", answer, 80)
    known = struct.unpack_from("=I", answer)[0] & _BIRTH
    return int(seconds * _SECOND + nanoseconds) if known else 0


def _genuine(moment: int) -> int:
    """Return a moment, or 0 if it follows the one that was set."""
    return moment if moment > _LONG_AGO + 2 * _SECOND else 0


def _same(then: int, now: int) -> bool:
    """Tell whether a disk means the same moment; FAT keeps two seconds, others hundredths."""
    return then == now or (now % (_SECOND // 100) == 0 and 0 <= then - now < 2 * _SECOND)
