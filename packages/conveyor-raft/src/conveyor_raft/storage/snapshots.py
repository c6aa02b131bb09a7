"""The port to where snapshots are kept, and the one that forgets.

What for: a snapshot replaces the log before it, so losing or garbling it loses everything in it; it
may be larger than memory, so it is written, sent and read as a file.

Rules kept: a snapshot is whole, durable and checked before anybody refers to it; every opening
checks the SHA-256; what is unreadable is reported and never a reason to delete something. Which
snapshot is *the* snapshot of a node is said by its log storage, in the same transaction that cuts
the log. `storage.snapshot_files` keeps them on disk.

Theory: Raft §7.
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
    """Return the meta as bytes, for files, tables and messages alike."""
    head = _META.pack(_META_VERSION, meta.index, meta.term, meta.timestamp_ms)
    return head + meta.membership.encode()


def decode_meta(data: bytes) -> SnapshotMeta:
    """Return the meta of `encode_meta`.

    Raises:
        Corrupt: the bytes are none.
    """
    if len(data) < _META.size:
        raise Corrupt("the description of a snapshot is cut short")
    version, index, term, timestamp_ms = _META.unpack_from(data)
    if version != _META_VERSION:
        raise Corrupt(
            f"the snapshot has version {version}, this release knows {_META_VERSION};"
            " run the release that wrote it"
        )
    membership = Membership.decode(data[_META.size :])
    return SnapshotMeta(LogIndex(index), Term(term), timestamp_ms, membership)


@dataclass(slots=True)
class OpenSnapshot:
    """A snapshot that was found whole, to be read once; `with` closes it.

    `digest` is the SHA-256 of its `size` bytes.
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
    """Where the bytes of snapshots are kept."""

    async def put(self, meta: SnapshotMeta, captured: Captured) -> None:
        """Keep what a state machine handed over, durably. Nothing refers to it yet.

        Raises:
            Failed: the disk refused, or the state machine could not write it.
        """
        ...

    async def open(self, meta: SnapshotMeta) -> OpenSnapshot:
        """Return the snapshot; raise `Corrupt` if it is not what was put."""
        ...

    def spool(self) -> Pieces:
        """Make room for a snapshot that arrives piece by piece; pieces come from any thread."""
        ...

    async def adopt(self, meta: SnapshotMeta, pieces: Pieces) -> None:
        """Keep what arrived in a spool of this store, as `put` would."""
        ...

    async def prune(self, keep: SnapshotMeta) -> None:
        """Delete every older snapshot."""
        ...


class MemorySnapshots:
    """A `SnapshotStore` that forgets when the process ends."""

    def __init__(self) -> None:
        self._data: dict[tuple[int, int], bytes] = {}

    async def put(self, meta: SnapshotMeta, captured: Captured) -> None:
        """Keep the bytes."""
        self._data[meta.last_id] = snapshot_bytes(captured)

    async def open(self, meta: SnapshotMeta) -> OpenSnapshot:
        """Return the bytes as a file."""
        data = self._data.get(meta.last_id)
        if data is None:
            raise Corrupt(f"the snapshot at index {meta.index} is gone")
        return OpenSnapshot(io.BytesIO(data), len(data), hashlib.sha256(data).digest())

    def spool(self) -> MemoryPieces:
        """Make room."""
        return MemoryPieces()

    async def adopt(self, meta: SnapshotMeta, pieces: Pieces) -> None:
        """Keep what arrived."""
        assert isinstance(pieces, MemoryPieces)
        self._data[meta.last_id] = bytes(pieces.data)

    async def prune(self, keep: SnapshotMeta) -> None:
        """Delete every older snapshot."""
        for last_id in [key for key in self._data if key < keep.last_id]:
            del self._data[last_id]
