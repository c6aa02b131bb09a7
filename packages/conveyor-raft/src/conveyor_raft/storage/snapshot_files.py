"""`SnapshotFiles`: snapshots on disk, one directory each.

Invariants:

* A snapshot consists of `data`, with the state machine's bytes, and `about`, with the metadata,
  length and SHA-256 digest. Both are written to a temporary directory, flushed, read back and
  verified. The directory is then renamed and its parent flushed. Nothing refers to the snapshot
  before that.
* A snapshot is immutable and never replaces another. The log storage holds the pointer to the
  current one and moves it in the transaction that truncates the log. Other directories are
  leftovers from a crash.
* A snapshot is never held in memory as a whole.

The steps follow Pillai et al., "All File Systems Are Not Created Equal" (OSDI 2014).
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
        """Write a snapshot. It is durable and verified on return."""
        await asyncio.to_thread(self._put, meta, captured)

    async def open(self, meta: SnapshotMeta) -> OpenSnapshot:
        """Verify a snapshot against its digest and open it."""
        return await asyncio.to_thread(_open, self.path(meta), meta)

    def spool(self) -> DataFile:
        """Create a spool for an incoming snapshot."""
        return DataFile(self.directory / f"incoming-{next(self._numbers)}{_TEMPORARY}")

    async def adopt(self, meta: SnapshotMeta, pieces: Pieces) -> None:
        """Store a received snapshot. It is durable and verified on return."""
        assert isinstance(pieces, DataFile)
        await asyncio.to_thread(self._adopt, meta, pieces)

    async def prune(self, keep: SnapshotMeta) -> None:
        """Delete every older snapshot."""
        await asyncio.to_thread(self._prune, self.path(keep).name)

    def sweep(self) -> None:
        """Delete temporary files left by a crash. Call this only before any write."""
        for path in self.directory.glob(f"*{_TEMPORARY}"):
            _remove(path)

    def path(self, meta: SnapshotMeta) -> Path:
        """Return a snapshot's directory. The names sort by index."""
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
            raise Failed(f"cannot store the snapshot {final}: {error}") from error

    def _prune(self, newest: str) -> None:
        for path in self.directory.glob("snap-*"):
            if path.name < newest and path.suffix != _TEMPORARY:
                _remove(path)


class DataFile(io.RawIOBase):
    """The data of an unfinished snapshot, usable as a writable file and as `Pieces`."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        _remove(folder)
        folder.mkdir(mode=0o700)
        self._file = (folder / "data").open("wb")
        self._digest = hashlib.sha256()
        self._size = 0

    def writable(self) -> bool:
        """Return True."""
        return True

    def write(self, data: bytes | bytearray | memoryview) -> int:  # type: ignore[override]
        """Append all the bytes."""
        self._file.write(data)
        self._digest.update(data)
        self._size += len(data)
        return len(data)

    def append(self, data: bytes) -> None:
        """Append the bytes."""
        self.write(data)

    def discard(self) -> None:
        """Delete everything that was written."""
        self.close()
        _remove(self.folder)

    def finish(self, meta: SnapshotMeta) -> None:
        """Write the metadata and flush both files."""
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
        """Close the file."""
        if not self.closed:
            self._file.close()
        super().close()


def _open(folder: Path, meta: SnapshotMeta) -> OpenSnapshot:
    """Verify and open the snapshot in a directory."""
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
    """Verify the `about` file and return the size and digest in it."""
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
    """Discard an unfinished file. On a full disk, even closing it can fail."""
    if file is not None:
        with contextlib.suppress(OSError):
            file.discard()


def _remove(path: Path) -> None:
    if path.is_dir():
        shutil.rmtree(path, ignore_errors=True)
    else:
        path.unlink(missing_ok=True)
