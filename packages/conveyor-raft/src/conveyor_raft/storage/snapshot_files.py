"""`SnapshotFiles`: snapshots on disk, a directory for each.

Rules kept:

* A snapshot is two files, `data` with the bytes of the state machine as they are and `about` with
  what they stand for, their length and their SHA-256. Both are written in a directory with a
  temporary name, flushed, read again and compared; then the directory is renamed and its parent
  flushed. Nobody refers to a snapshot before that.
* A snapshot never changes and never replaces another: the pointer to the one that counts is the log
  storage's, and moves in the same transaction that cuts the log. Directories that it does not
  name are left-overs of a crash.
* Nothing is ever in memory as a whole, whatever its size.

Theory: Pillai et al., "All File Systems Are Not Created Equal" (OSDI 2014), for the steps.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import io
import itertools
import os
import shutil
import struct
from pathlib import Path
from typing import BinaryIO, cast

from conveyor_raft.core.incoming import Pieces
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.errors import Corrupt, Failed
from conveyor_raft.machines.snapshotting import Captured, write_snapshot
from conveyor_raft.storage.hard_state import fsync_directory
from conveyor_raft.storage.snapshots import OpenSnapshot, encode_meta

_ABOUT = struct.Struct("<8sIQ32s")
_MAGIC = b"CVSNAP01"
_READ_BYTES = 1024 * 1024
_TEMPORARY = ".tmp"


class SnapshotFiles:
    """A `SnapshotStore` in one directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._numbers = itertools.count()

    async def put(self, meta: SnapshotMeta, captured: Captured) -> None:
        """Write a snapshot; durable and verified on return."""
        await asyncio.to_thread(self._put, meta, captured)

    async def open(self, meta: SnapshotMeta) -> OpenSnapshot:
        """Return the snapshot, read through and compared with its digest."""
        return await asyncio.to_thread(_open, self.path(meta), meta)

    def spool(self) -> DataFile:
        """Make room for a snapshot that arrives."""
        return DataFile(self.directory / f"incoming-{next(self._numbers)}{_TEMPORARY}")

    async def adopt(self, meta: SnapshotMeta, pieces: Pieces) -> None:
        """Keep what arrived; durable and verified on return."""
        assert isinstance(pieces, DataFile)
        await asyncio.to_thread(self._adopt, meta, pieces)

    async def prune(self, keep: SnapshotMeta) -> None:
        """Delete every older snapshot."""
        await asyncio.to_thread(self._prune, self.path(keep).name)

    def sweep(self) -> None:
        """Delete what a crash left half written; only before anything is written or arrives."""
        for path in self.directory.glob(f"*{_TEMPORARY}"):
            _remove(path)

    def path(self, meta: SnapshotMeta) -> Path:
        """Return where a snapshot is kept; names sort by index."""
        return self.directory / f"snap-{meta.index:020d}-{meta.term:020d}"

    def _put(self, meta: SnapshotMeta, captured: Captured) -> None:
        final = self.path(meta)
        file: DataFile | None = None
        try:
            file = DataFile(final.with_suffix(_TEMPORARY))
            write_snapshot(captured, cast("BinaryIO", file))
        except Exception as error:
            _give_up(file)
            raise Failed(
                f"cannot write the snapshot {final}: {type(error).__name__}: {error}"
            ) from error
        self._adopt(meta, file)

    def _adopt(self, meta: SnapshotMeta, file: DataFile) -> None:
        final = self.path(meta)
        try:
            file.finish(meta)
            _open(file.folder, meta).file.close()
            if final.exists() and not _usable(final, meta):
                _remove(final)
            if final.exists():
                _remove(file.folder)
            else:
                file.folder.rename(final)
            fsync_directory(self.directory)
        except (OSError, Corrupt) as error:
            _give_up(file)
            raise Failed(f"cannot keep the snapshot {final}: {error}") from error

    def _prune(self, newest: str) -> None:
        for path in self.directory.glob("snap-*"):
            if path.name < newest and path.suffix != _TEMPORARY:
                _remove(path)


class DataFile(io.RawIOBase):
    """The bytes of a snapshot that is not finished; a file to write to, and `Pieces`."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        _remove(folder)
        folder.mkdir(mode=0o700)
        self._file = (folder / "data").open("wb")
        self._digest = hashlib.sha256()
        self._size = 0

    def writable(self) -> bool:
        """Say that it takes bytes."""
        return True

    def write(self, data: bytes | bytearray | memoryview) -> int:  # type: ignore[override]
        """Append the bytes, all of them."""
        self._file.write(data)
        self._digest.update(data)
        self._size += len(data)
        return len(data)

    def append(self, data: bytes) -> None:
        """Append the bytes."""
        self.write(data)

    def discard(self) -> None:
        """Forget everything that was written."""
        self.close()
        _remove(self.folder)

    def finish(self, meta: SnapshotMeta) -> None:
        """Write what the data stand for, and flush everything to the disk."""
        self._file.flush()
        os.fsync(self._file.fileno())
        encoded = encode_meta(meta)
        about = _ABOUT.pack(_MAGIC, len(encoded), self._size, self._digest.digest()) + encoded
        with (self.folder / "about").open("wb") as file:
            file.write(about + hashlib.sha256(about).digest())
            file.flush()
            os.fsync(file.fileno())
        fsync_directory(self.folder)
        self.close()

    def close(self) -> None:
        """Let go of the file."""
        if not self.closed:
            self._file.close()
        super().close()


def _open(folder: Path, meta: SnapshotMeta) -> OpenSnapshot:
    """Return the snapshot in a directory, read through and compared."""
    try:
        about = (folder / "about").read_bytes()
        file = (folder / "data").open("rb")
    except FileNotFoundError:
        raise Corrupt(f"the snapshot {folder} is missing, or not whole") from None
    try:
        size, digest = _check_about(about, meta, folder)
        found = hashlib.sha256()
        while piece := file.read(_READ_BYTES):
            found.update(piece)
        if file.tell() != size or found.digest() != digest:
            raise Corrupt(f"the snapshot {folder} is damaged: its digest differs")
        file.seek(0)
    except BaseException:
        file.close()
        raise
    return OpenSnapshot(file, size, digest)


def _check_about(about: bytes, meta: SnapshotMeta, folder: Path) -> tuple[int, bytes]:
    """Return the size and the digest that `about` names."""
    encoded = encode_meta(meta)
    content, seal = about[:-32], about[-32:]
    if hashlib.sha256(content).digest() == seal and len(content) >= _ABOUT.size:
        magic, length, size, digest = _ABOUT.unpack_from(content)
        if magic == _MAGIC and length == len(encoded) and content[_ABOUT.size :] == encoded:
            return size, digest
    raise Corrupt(f"the snapshot {folder} is damaged: what it stands for cannot be read")


def _usable(folder: Path, meta: SnapshotMeta) -> bool:
    try:
        _open(folder, meta).file.close()
    except Corrupt:
        return False
    return True


def _give_up(file: DataFile | None) -> None:
    """Forget what could not be finished; on a full disk closing a file fails as well."""
    if file is not None:
        with contextlib.suppress(OSError):
            file.discard()


def _remove(path: Path) -> None:
    if path.is_dir():
        shutil.rmtree(path, ignore_errors=True)
    else:
        path.unlink(missing_ok=True)
