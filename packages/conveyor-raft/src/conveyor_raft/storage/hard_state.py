"""Stores the term, the vote and the log's watermark in two small files outside SQLite.

SQLite ends the recovery of its write-ahead log at the first damaged frame and silently drops the
rest. A voter that lost acknowledged entries that way could elect a leader that lacks a committed
entry. So the vote is not stored in SQLite, and next to it is the *seal*: an index that is known to
have been durable, and the log's CRC at that index. A log that ends before the seal, or has another
CRC there, has lost data.

Invariants:

* There are two slots, `hard.0` and `hard.1`. A record is written and flushed to the first, then to
  the second, and only then acted on. A torn write, a flipped bit or a lost file therefore always
  leaves an intact copy.
* After every log flush, the seal is written to the first slot without a flush. Any stored seal is
  true, and if a power failure destroys it, the second slot applies. `sync` flushes it later. The
  seal is lowered in both slots before the log is truncated below it.
* Each file is preallocated with 4 KiB, so a vote needs no new block on a full disk. The record
  fills one sector, which disks write atomically.
* A slot records its own identity on disk (`copy_detection`), because a copied, restored or cloned
  directory may lack what its original acknowledged later.
* If both slots are unreadable, the vote is lost and loading raises `Corrupt`.

A slot is the little-endian record, padded with zeros to 480 bytes, followed by its SHA-256 digest.
The magic bytes let any release distinguish another format from damage. The next sector holds the
data for copy detection, which older releases leave alone.

See Raft §5.2 (a vote must survive a restart) and, for distinguishing crashes from corruption,
Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage" (FAST 2018).
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import struct
import threading
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple

from conveyor_raft.errors import Corrupt, Failed, WrongIdentity
from conveyor_raft.storage.copy_detection import is_original, note_place
from conveyor_raft.storage.disk_space import NO_ROOM, no_room

_MAGIC = b"CVHARD01"
_LAYOUT = struct.Struct("<8sQQQ16sB32sQqQIQB")
_COUNTER, _COUNTER_AT = struct.Struct("<Q"), struct.calcsize("<8s")
_SEAL, _SEAL_AT = struct.Struct("<QI"), struct.calcsize("<8sQQQ16sB32sQq")
_RECORD_BYTES = 480
_SECTOR_BYTES = 512
_FILE_BYTES = 4096
_REASON_BYTES_MAX = 240
_NOBODY = -1


@dataclass(frozen=True, slots=True)
class HardRecord:
    """The node's identity, term and vote, and what is known about its log.

    Attributes:
        database: The number of the database that holds the log.
        suspicion: Why the node may have lost acknowledged data, or an empty string.
        copied: Whether the only reason for the suspicion is that the directory is a copy.
    """

    node_id: int
    incarnation: bytes
    cluster_id: bytes = b""
    term: int = 0
    voted_for: int | None = None
    seal_index: int = 0
    seal_chain: int = 0
    database: int = 0
    suspicion: str = ""
    copied: bool = False


class _Slot(NamedTuple):
    counter: int
    inode: int
    record: HardRecord


def _pack(slot: _Slot) -> bytes:
    record = slot.record
    head = _LAYOUT.pack(
        _MAGIC,
        slot.counter,
        slot.inode,
        record.node_id,
        record.incarnation,
        len(record.cluster_id),
        record.cluster_id,
        record.term,
        _NOBODY if record.voted_for is None else record.voted_for,
        record.seal_index,
        record.seal_chain,
        record.database,
        record.copied,
    )
    reason = record.suspicion.encode()[:_REASON_BYTES_MAX]
    body = (head + reason).ljust(_RECORD_BYTES, b"\0")
    return body + hashlib.sha256(body).digest()


def _unpack(data: bytes, path: Path) -> _Slot | None:
    body, digest = data[:_RECORD_BYTES], data[_RECORD_BYTES:_SECTOR_BYTES]
    if len(body) < _RECORD_BYTES or hashlib.sha256(body).digest() != digest:
        return None
    if body[:8] != _MAGIC:
        raise WrongIdentity(
            f"{path} was written by another release (format {body[:8].decode(errors='replace')}, "
            f"but this release supports {_MAGIC.decode()}); run the release that wrote it"
        )
    (_, counter, inode, node_id, incarnation, cluster_length, cluster_id, *rest) = (
        _LAYOUT.unpack_from(body)
    )
    term, vote, seal_index, seal_chain, database, copied = rest
    reason = body[_LAYOUT.size :].rstrip(b"\0").decode(errors="replace")
    record = HardRecord(
        node_id,
        incarnation,
        cluster_id[:cluster_length],
        term,
        None if vote == _NOBODY else vote,
        seal_index,
        seal_chain,
        database,
        reason,
        bool(copied),
    )
    return _Slot(counter, inode, record)


class HardStateFiles:
    """The two slots of one directory. The methods block, so call them in a thread."""

    def __init__(self, directory: Path) -> None:
        self._paths = (directory / "hard.0", directory / "hard.1")
        self._directory = directory
        self._counter = 0
        self._handles: list[int] = []
        self._inodes: list[int] = []
        self._record = HardRecord(0, b"")
        self._seal: tuple[int, int] | None = None
        """The seal noted since `_record` was written, if any."""
        self._noted = bytearray(_RECORD_BYTES)
        """The first slot's contents without the digest, which `note_seal` updates in place."""
        # A write continues in its thread after its caller is canceled, so `close` must wait.
        self._busy = threading.Lock()

    @property
    def record(self) -> HardRecord:
        """The most recent record, including the latest seal."""
        record, seal = self._record, self._seal
        return record if seal is None else replace(record, seal_index=seal[0], seal_chain=seal[1])

    def load(self) -> HardRecord | None:
        """Return the newest readable record, or None if there are no files yet.

        Raises:
            Corrupt: The files exist, but neither is readable.
            WrongIdentity: An incompatible release wrote them.
        """
        present = {path: path.read_bytes() for path in self._paths if path.exists()}
        slots = {path: slot for path in present if (slot := _unpack(present[path], path))}
        if not slots:
            if not present or not any(self._directory.glob("raft*.db")):
                return None  # A new node, or a crash before the first record was complete.
            raise Corrupt(
                f"neither {self._paths[0]} nor {self._paths[1].name} can be read, so this node "
                "has lost its vote; move the data directory away, remove the node from the "
                "cluster and add it under a new ID"
            )
        path = max(slots, key=lambda path: slots[path].counter)
        self._counter, inode, record = slots[path]
        if not is_original(path, inode, present[path][_SECTOR_BYTES:]):
            copy = f"{self._directory} is a copy: its original may have promised more afterwards"
            if not record.suspicion:
                record = replace(record, suspicion=copy, copied=True)
        return record

    def settle(self, record: HardRecord) -> None:
        """Durably write the loaded record, or the first one, to both slots.

        Loaded data may exist only in the page cache, if a flush failed before the restart.

        Raises:
            DiskFull: There is no space. The call can be retried.
            Failed: The write failed.
        """
        slots = [
            _unpack(path.read_bytes(), path) if path.exists() else None for path in self._paths
        ]
        counters = [-1 if slot is None else slot.counter for slot in slots]
        with self._busy, self._final(), self._taking_room():
            for path in self._paths[len(self._handles) :]:
                self._handles.append(os.open(path, os.O_RDWR | os.O_CREAT, 0o600))
            self._inodes = [os.fstat(handle).st_ino for handle in self._handles]
            self._counter += 1
            for number in (1, 0) if counters[0] >= counters[1] else (0, 1):
                handle = self._handles[number]
                note = note_place(handle, self._directory)
                self._write(number, record)
                if os.fstat(handle).st_size < _FILE_BYTES:
                    # Not zeros, because some file systems allocate no blocks for those.
                    os.pwrite(handle, b"\xa5" * (_FILE_BYTES - _SECTOR_BYTES), _SECTOR_BYTES)
                os.fsync(handle)
                if os.pread(handle, len(note), _SECTOR_BYTES) != note:
                    # Write this last: a copy must be durably marked as suspect before it takes on
                    # its own identity.
                    os.pwrite(handle, note, _SECTOR_BYTES)
                    os.fsync(handle)
            fsync_directory(self._directory)
            self._remember(record)

    def store(self, record: HardRecord) -> None:
        """Durably replace the record in both slots.

        Raises:
            DiskFull: There is no space. Nothing was acknowledged, and the call can be retried.
            Failed: The write failed. The slots' contents are unknown, and the node must stop.
        """
        with self._busy, self._final():
            if not self._handles:
                raise Failed(f"the vote files of {self._directory} are closed")
            self._counter += 1
            for number in (0, 1):
                self._write(number, record)
                flush(self._handles[number])
            self._remember(record)

    def note_seal(self, index: int, chain: int) -> None:
        """Record, without a flush, that the log is durable up to `index`.

        Every log write waits for this, so it updates the encoded slot in place.
        """
        with self._busy:
            if not self._handles:
                raise Failed(f"the vote files of {self._directory} are closed")
            self._counter += 1
            self._seal = index, chain
            body = self._noted
            _COUNTER.pack_into(body, _COUNTER_AT, self._counter)
            _SEAL.pack_into(body, _SEAL_AT, index, chain)
            try:
                os.pwrite(self._handles[0], body + hashlib.sha256(body).digest(), 0)
            except OSError as error:
                # On a full disk, the older seal remains and is still true.
                if error.errno not in NO_ROOM:
                    raise self._refused(error) from error

    def sync(self) -> None:
        """Flush the latest seal."""
        with self._busy, self._final():
            if self._handles:
                flush(self._handles[0])

    def close(self) -> None:
        """Close the files, after any write in progress."""
        with self._busy:
            while self._handles:
                os.close(self._handles.pop())

    def _write(self, number: int, record: HardRecord) -> None:
        """Write the record to one slot."""
        slot = _Slot(self._counter, self._inodes[number], record)
        with self._taking_room():
            os.pwrite(self._handles[number], _pack(slot), 0)

    def _remember(self, record: HardRecord) -> None:
        """Remember the record that is now durable in both slots."""
        self._record, self._seal = record, None
        slot = _Slot(self._counter, self._inodes[0], record)
        self._noted[:] = _pack(slot)[:_RECORD_BYTES]

    @contextlib.contextmanager
    def _taking_room(self) -> Iterator[None]:
        """Convert out-of-space errors to `DiskFull`."""
        try:
            yield
        except OSError as error:
            if error.errno not in NO_ROOM:
                raise
            raise no_room("vote", self._directory) from error

    @contextlib.contextmanager
    def _final(self) -> Iterator[None]:
        """Convert any other `OSError` to the fatal `Failed`."""
        try:
            yield
        except OSError as error:
            raise self._refused(error) from error

    def _refused(self, error: OSError) -> Failed:
        return Failed(f"cannot write the vote to {self._directory}: {error}")


def flush(handle: int) -> None:
    """Flush a file's data to disk."""
    getattr(os, "fdatasync", os.fsync)(handle)


def fsync_directory(path: Path) -> None:
    """Flush a directory's entries to disk."""
    handle = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)
