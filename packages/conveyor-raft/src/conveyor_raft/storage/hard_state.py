"""The vote, and what is known about the log, in two small files outside SQLite.

What for: SQLite ends the recovery of its write-ahead log at the first damaged frame and silently
drops what follows. A voter that lost acknowledged entries that way could vote a committed entry out
of existence. So the vote never goes through SQLite, and beside it stands the *seal*: an index, and
the CRC of the log up to there, that surely was durable once. A log that ends below the seal, or is
another one at the seal, has lost something.

Rules kept:

* Two files, `hard.0` and `hard.1`. A record is written to the first, flushed, written to the
  second, flushed, and only then acted upon: a torn write ruins a slot whose twin is whole, and
  damage at rest, a flipped bit or a lost file, takes nothing that the twin does not have.
* After every flush of the log the seal is written to the first slot, and not flushed: that is one
  small write, the seal is true whenever it is there, and if a power cut takes it, the second slot
  stands. `sync` flushes it at leisure. It is lowered, in both, before the log is cut below it.
* Each is 4 KiB of real bytes from the beginning, so that a vote needs no new block on a full disk,
  and the record takes one sector of it, which disks write whole or not at all.
* A slot knows its own place on the disk (`place`): a directory that was copied from elsewhere, a
  restored backup or a clone, may lack what its original promised after the copy was made.
* Both unreadable means that the vote is lost: `Corrupt`.

Layout of a slot (little-endian): the record, padded with zeros to 480 bytes, and the SHA-256 of
these. Any release can tell a record of another release, by its magic, from damage. The next sector
says what tells the file from a copy; releases that do not know it leave it alone.

Theory: Raft §5.2 (a vote must survive a restart); Alagappan et al., "Protocol-Aware Recovery for
Consensus-Based Storage" (FAST 2018), for telling a crash from a corruption.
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
    """What this node has promised, and what is known about its log.

    `database`: which of the numbered databases holds the log. `suspicion`: why the node may have
    lost something that it promised; empty if it has not. `copied`: that is the only reason.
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
            f"{path} was written by another release (format {body[:8].decode(errors='replace')},"
            f" this one knows {_MAGIC.decode()}); run the release that wrote it"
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
    """The pair of slots in one directory. Blocking: call it from a thread."""

    def __init__(self, directory: Path) -> None:
        self._paths = (directory / "hard.0", directory / "hard.1")
        self._directory = directory
        self._counter = 0
        self._handles: list[int] = []
        self._inodes: list[int] = []
        self._record = HardRecord(0, b"")
        self._seal: tuple[int, int] | None = None
        """What was noted since that record was written."""
        self._noted = bytearray(_RECORD_BYTES)
        """What the first slot is to say when a seal is noted, but for the digest."""
        # A store whose caller gave up goes on in its thread; nobody may close the file under it.
        self._busy = threading.Lock()

    @property
    def record(self) -> HardRecord:
        """What the slots say, or said last."""
        record, seal = self._record, self._seal
        return record if seal is None else replace(record, seal_index=seal[0], seal_chain=seal[1])

    def load(self) -> HardRecord | None:
        """Return the newest readable record, or None when there are no files yet.

        Raises:
            Corrupt: there are files, and neither can be read.
            WrongIdentity: another release has written them.
        """
        present = {path: path.read_bytes() for path in self._paths if path.exists()}
        slots = {path: slot for path in present if (slot := _unpack(present[path], path))}
        if not slots:
            if not present or not any(self._directory.glob("raft*.db")):
                return None  # Nothing yet, or a crash came before the first record was whole.
            raise Corrupt(
                f"neither {self._paths[0]} nor {self._paths[1].name} can be read, so this node no"
                " longer knows whom it voted for; move the data directory away, remove the node"
                " from the cluster and add it under a new id"
            )
        path = max(slots, key=lambda path: slots[path].counter)
        self._counter, inode, record = slots[path]
        if not is_original(path, inode, present[path][_SECTOR_BYTES:]):
            copy = f"{self._directory} is a copy: its original may have promised more afterwards"
            if not record.suspicion:
                record = replace(record, suspicion=copy, copied=True)
        return record

    def settle(self, record: HardRecord) -> None:
        """Write what was loaded, or a first record, to both slots anew; durable on return.

        What a slot says may be in memory only: its last flush may have failed before the restart.

        Raises:
            DiskFull: there is no room for it; it may be tried again.
            Failed: the disk refused.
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
                    # Not zeros: those need no blocks on some file systems.
                    os.pwrite(handle, b"\xa5" * (_FILE_BYTES - _SECTOR_BYTES), _SECTOR_BYTES)
                os.fsync(handle)
                if os.pread(handle, len(note), _SECTOR_BYTES) != note:
                    # Not earlier: a copy must have said so before it passes for an original.
                    os.pwrite(handle, note, _SECTOR_BYTES)
                    os.fsync(handle)
            fsync_directory(self._directory)
            self._remember(record)

    def store(self, record: HardRecord) -> None:
        """Replace the record in both slots; durable on return.

        Raises:
            DiskFull: there is no room for it; nothing was promised, and it may be tried again.
            Failed: the disk refused; what a slot holds now is unknown, and the node must stop.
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
        """Write down, without a flush, that the log is durable up to the index.

        Each write of the log waits for this, so the slot is changed in its place.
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
                # If there is no room for it, the seal is an older one, and as true.
                if error.errno not in NO_ROOM:
                    raise self._refused(error) from error

    def sync(self) -> None:
        """Flush the seals that were noted."""
        with self._busy, self._final():
            if self._handles:
                flush(self._handles[0])

    def close(self) -> None:
        """Close the files, after a store that is under way."""
        with self._busy:
            while self._handles:
                os.close(self._handles.pop())

    def _write(self, number: int, record: HardRecord) -> None:
        """Write the record to one slot."""
        slot = _Slot(self._counter, self._inodes[number], record)
        with self._taking_room():
            os.pwrite(self._handles[number], _pack(slot), 0)

    def _remember(self, record: HardRecord) -> None:
        """Both slots say this, durably."""
        self._record, self._seal = record, None
        slot = _Slot(self._counter, self._inodes[0], record)
        self._noted[:] = _pack(slot)[:_RECORD_BYTES]

    @contextlib.contextmanager
    def _taking_room(self) -> Iterator[None]:
        """Tell a full disk from a broken one."""
        try:
            yield
        except OSError as error:
            if error.errno not in NO_ROOM:
                raise
            raise no_room("vote", self._directory) from error

    @contextlib.contextmanager
    def _final(self) -> Iterator[None]:
        """Let whatever else the disk refuses be final."""
        try:
            yield
        except OSError as error:
            raise self._refused(error) from error

    def _refused(self, error: OSError) -> Failed:
        return Failed(f"cannot write the vote to {self._directory}: {error}")


def flush(handle: int) -> None:
    """Make the bytes of a file durable."""
    getattr(os, "fdatasync", os.fsync)(handle)


def fsync_directory(path: Path) -> None:
    """Make the names in a directory durable."""
    handle = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)
