"""Assembles an incoming snapshot from its chunks.

A transfer can outlast a connection. Received data is kept, so the next stream resumes where the
last one broke, even from another leader. That works because a snapshot's name includes its digest.

Invariants:

* Only the most recently started snapshot is kept. A higher index has no priority, because its
  sender may be gone and the next leader may not have it.
* Chunks may be lost, duplicated, overlapping or late. Only a complete snapshot with the right
  digest is returned.
* A damaged snapshot is discarded entirely, because the bad chunk is unknown.

`Pieces` decides where the bytes are stored.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Generic, NamedTuple, Protocol, TypeVar

from conveyor_raft.core.types import LogId
from conveyor_raft.errors import Corrupt


class SnapshotName(NamedTuple):
    """Identifies a snapshot's data, independent of the sender, by its SHA-256 digest."""

    last_id: LogId
    size: int
    digest: bytes


def name_of(last_id: LogId, data: bytes) -> SnapshotName:
    """Return the name of a snapshot that is in memory."""
    return SnapshotName(last_id, len(data), hashlib.sha256(data).digest())


class Pieces(Protocol):
    """Storage for the bytes of one incoming snapshot."""

    def append(self, data: bytes) -> None:
        """Append bytes. Raise `OSError` or `StorageError` if there is no space."""
        ...

    def discard(self) -> None:
        """Delete all bytes, because the snapshot will not be completed."""
        ...


P = TypeVar("P", bound=Pieces)


class MemoryPieces:
    """`Pieces` in memory."""

    def __init__(self) -> None:
        self.data = bytearray()

    def append(self, data: bytes) -> None:
        """Append bytes."""
        self.data += data

    def discard(self) -> None:
        """Delete all bytes."""
        self.data.clear()


class Incoming(Generic[P]):
    """The received part of the most recently started snapshot.

    Calls must not overlap, except that `offset` is always safe.
    """

    __slots__ = ("_begin", "_digest", "_have", "_name", "_pieces")

    def __init__(self, begin: Callable[[], P]) -> None:
        """Start empty. `begin` creates the storage for each new snapshot."""
        self._begin = begin
        self._name: SnapshotName | None = None
        self._pieces: P | None = None
        self._have = 0
        self._digest = hashlib.sha256()

    def offset(self, name: SnapshotName) -> int:
        """Return the number of bytes received of this snapshot, which is where to resume."""
        return self._have if name == self._name else 0

    def add(self, name: SnapshotName, offset: int, data: bytes) -> int:
        """Add a chunk that starts at `offset`, and return the number of bytes received.

        A chunk after a gap, or from the middle of another snapshot, is dropped. If storing it
        fails, the whole snapshot is discarded and the error propagates.
        """
        if name != self._name:
            if offset:
                return 0
            self._forget()
            self._name, self._pieces = name, self._begin()
        assert self._pieces is not None
        if offset <= self._have < offset + len(data):
            new = data[self._have - offset :]
            if self._have + len(new) > name.size:
                self._forget()
                return 0
            try:
                self._pieces.append(new)
            except BaseException:
                self._forget()
                raise
            self._digest.update(new)
            self._have += len(new)
        return self._have

    def take(self, name: SnapshotName) -> P:
        """Remove and return the complete snapshot.

        Raises:
            Corrupt: The snapshot is incomplete, in which case it is kept, or its digest does not
                match.
        """
        have, pieces = self.offset(name), self._pieces
        if name != self._name or pieces is None or have < name.size:
            raise Corrupt(f"{have} of the snapshot's {name.size} bytes have arrived")
        if self._digest.digest() != name.digest:
            self._forget()
            raise Corrupt("the snapshot arrived damaged")
        self._pieces = None
        self._forget()
        return pieces

    def _forget(self) -> None:
        if self._pieces is not None:
            self._pieces.discard()
        self._name, self._pieces, self._have = None, None, 0
        self._digest = hashlib.sha256()
