"""The `SnapshotStore` protocol and its in-memory implementation.

A snapshot replaces the log before it (Raft §7), so losing it loses all that data. It may be larger
than memory, so it is written, sent and read as a file.

A snapshot is complete, durable and verified before anything refers to it, and its SHA-256 digest is
checked on every open. An unreadable snapshot is reported, but never causes a deletion. The log
storage selects the current snapshot, in the transaction that truncates the log.
`storage.snapshot_files` is the implementation on disk.
"""

from __future__ import annotations

import hashlib
import io
import struct
from dataclasses import dataclass
from types import TracebackType
from typing import BinaryIO, Protocol, Self

from conveyor_raft.core.incoming import MemoryPieces, Pieces
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.core.types import LogIndex, Term
from conveyor_raft.errors import Corrupt
from conveyor_raft.machines.snapshotting import Captured, snapshot_bytes

_META = struct.Struct("<HQQQ")
_META_VERSION = 1


def encode_meta(meta: SnapshotMeta) -> bytes:
    """Encode snapshot metadata for files, tables and messages."""
    head = _META.pack(_META_VERSION, meta.index, meta.term, meta.timestamp_ms)
    return head + meta.membership.encode()


def decode_meta(data: bytes) -> SnapshotMeta:
    """Decode snapshot metadata.

    Raises:
        Corrupt: The data is not valid metadata.
    """
    if len(data) < _META.size:
        raise Corrupt("the snapshot's metadata is truncated")
    version, index, term, timestamp_ms = _META.unpack_from(data)
    if version != _META_VERSION:
        raise Corrupt(
            f"the snapshot has version {version}, but this release supports {_META_VERSION}; run "
            "the release that wrote it"
        )
    membership = Membership.decode(data[_META.size :])
    return SnapshotMeta(LogIndex(index), Term(term), timestamp_ms, membership)


@dataclass(slots=True)
class OpenSnapshot:
    """A verified snapshot that is open for reading. Use `with` to close it.

    `digest` is the SHA-256 digest of its `size` bytes.
    """

    file: BinaryIO
    size: int
    digest: bytes

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.file.close()


class SnapshotStore(Protocol):
    """The protocol for storing snapshot data."""

    async def put(self, meta: SnapshotMeta, captured: Captured) -> None:
        """Durably store a captured state, without making it the current snapshot.

        Raises:
            Failed: The write or the state machine's writer failed.
        """
        ...

    async def open(self, meta: SnapshotMeta) -> OpenSnapshot:
        """Open a snapshot, or raise `Corrupt` if it is missing or damaged."""
        ...

    def spool(self) -> Pieces:
        """Create a spool for an incoming snapshot. Any thread may append to it."""
        ...

    async def adopt(self, meta: SnapshotMeta, pieces: Pieces) -> None:
        """Store the contents of one of this store's spools, like `put`."""
        ...

    async def prune(self, keep: SnapshotMeta) -> None:
        """Delete every older snapshot."""
        ...


class MemorySnapshots:
    """A `SnapshotStore` in memory."""

    def __init__(self) -> None:
        self._data: dict[tuple[int, int], bytes] = {}

    async def put(self, meta: SnapshotMeta, captured: Captured) -> None:
        """Store a snapshot."""
        self._data[meta.last_id] = snapshot_bytes(captured)

    async def open(self, meta: SnapshotMeta) -> OpenSnapshot:
        """Open a snapshot as an in-memory file."""
        data = self._data.get(meta.last_id)
        if data is None:
            raise Corrupt(f"the snapshot at index {meta.index} is missing")
        return OpenSnapshot(io.BytesIO(data), len(data), hashlib.sha256(data).digest())

    def spool(self) -> MemoryPieces:
        """Create a spool for an incoming snapshot."""
        return MemoryPieces()

    async def adopt(self, meta: SnapshotMeta, pieces: Pieces) -> None:
        """Store a received snapshot."""
        assert isinstance(pieces, MemoryPieces)
        self._data[meta.last_id] = bytes(pieces.data)

    async def prune(self, keep: SnapshotMeta) -> None:
        """Delete every older snapshot."""
        for last_id in [key for key in self._data if key < keep.last_id]:
            del self._data[last_id]
