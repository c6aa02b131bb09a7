"""Restores through the log, and the generation number that marks a replaced state.

A backup is restored through the log, so that every node replaces its state at the same entry, and
an unavailable node does so when it catches up. Clients that hold data from the old state must learn
that it is invalid. So the generation is incremented, all sessions end, and the state machine is
notified (`GenerationAware`) and can raise its fencing tokens.

The backup is sent as commands. `BeginRestore` announces it, `RestorePiece` carries compressed
chunks, and `FinishRestore` verifies the SHA-256 digest and installs the state. Nothing is visible
before that. An abandoned restore is discarded by the next one or after a timeout.

Invariants:

* A failed restore is a rejected command and leaves the state unchanged on every node.
* The *visible* index (`Entry.index`) is the log index plus a shift. It never decreases, even when a
  backup is restored into a new cluster whose log starts at 1. If the old cluster may have had
  entries that are unknown here, the shift leaves a gap for them, so that old session IDs, revisions
  and fencing tokens are not reused.
* A partly received restore is bounded in size and is included in snapshots.

Compare etcd's `--bump-revision` and the user snapshots of hashicorp/raft, which advance the index
for the same reason.
"""

from __future__ import annotations

import hashlib
import struct
import zlib
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import BinaryIO, NamedTuple, Protocol, runtime_checkable

from conveyor_raft.errors import CommandRejected
from conveyor_raft.machines.base import Entry

RESTORE_BYTES_MAX = 256 * 1024 * 1024
"""The largest state that can be restored through the log. Restore larger ones offline."""
INDEX_GAP = 1_000_000_000
"""The number of indexes skipped when the old cluster may have had unknown entries."""
_TIMEOUT_MS = 600_000
BEGIN_TAG, PIECE_TAG, FINISH_TAG, ABANDON_TAG, GENERATION_TAG = range(5, 10)

_BEGIN = struct.Struct("<BQQ?32s")
_PIECE = struct.Struct("<BQI")
_ID = struct.Struct("<BQ")
_HEAD = struct.Struct("<IQ?")
_STAGED = struct.Struct("<QQQ?32sQI")
_LENGTH = struct.Struct("<I")


class BeginRestore(NamedTuple):
    """Announce a state of `size` bytes. The result is the ID of the restore.

    `visible_index` is the last index applied to that state. `foreign` means that the state comes
    from another cluster, which may have advanced further.
    """

    size: int
    digest: bytes
    visible_index: int
    foreign: bool


class RestorePiece(NamedTuple):
    """The next compressed chunk. A duplicate is ignored. The result is None."""

    restore_id: int
    number: int
    data: bytes


class FinishRestore(NamedTuple):
    """Replace the state. The result is the new generation."""

    restore_id: int


class AbandonRestore(NamedTuple):
    """Discard a partly received restore. The result is None."""

    restore_id: int


class BeginGeneration(NamedTuple):
    """Start a generation with the current state, after a recovery. The result is its number."""

    gap: int = INDEX_GAP


GenerationCommand = BeginRestore | RestorePiece | FinishRestore | AbandonRestore | BeginGeneration
Preparation = BeginRestore | RestorePiece | AbandonRestore
GENERATION_COMMANDS = (BeginRestore, RestorePiece, FinishRestore, AbandonRestore, BeginGeneration)


@runtime_checkable
class GenerationAware(Protocol):
    """A state machine that is notified when its state was restored or recovered."""

    def begin_generation(self, entry: Entry[int]) -> None:
        """Invalidate leases and tokens of the old state. `entry.command` is the generation.

        Every node calls this at the same entry, after the state was replaced. It must be
        deterministic.
        """
        ...


@dataclass(slots=True)
class _Staged:
    restore_id: int
    begin: BeginRestore
    touched_ms: int
    pieces: list[bytes] = field(default_factory=list)
    stored: int = 0


class Generations:
    """The current generation, and the chunks of a restore in progress."""

    def __init__(self) -> None:
        self.number = 1
        self.shift = 0
        """The offset of the visible index from the log index."""
        self.gained = 0
        """The amount by which the last generation increased the shift."""
        self._staged: _Staged | None = None

    def prepare(self, visible: int, now_ms: int, command: Preparation) -> int | None:
        """Apply a command that stages a restore. Return the ID if it begins one."""
        if isinstance(command, BeginRestore):
            return self._begin(visible, now_ms, command)
        if isinstance(command, RestorePiece):
            self._add(now_ms, command)
        else:
            self._abandon(command.restore_id)
        return None

    def _begin(self, visible: int, now_ms: int, command: BeginRestore) -> int:
        """Begin a restore, replacing any other in progress."""
        if command.size > RESTORE_BYTES_MAX:
            raise CommandRejected(
                "restore_too_large",
                f"the state has {command.size} bytes, but at most {RESTORE_BYTES_MAX} can be "
                "restored through the log; restore it offline with `conveyor-raft restore "
                "--data-dir`",
            )
        self._staged = _Staged(visible, command, now_ms)
        return visible

    def _add(self, now_ms: int, command: RestorePiece) -> None:
        """Store the next chunk."""
        staged = self._get(command.restore_id)
        have = len(staged.pieces)
        if command.number < have:
            return
        if command.number > have:
            raise CommandRejected(
                "restore_gap", f"received chunk {command.number} of the restore, expected {have}"
            )
        if staged.stored + len(command.data) > RESTORE_BYTES_MAX:
            raise CommandRejected("restore_too_large", "the chunks exceed the size limit")
        staged.touched_ms = now_ms
        staged.pieces.append(command.data)
        staged.stored += len(command.data)

    def content(self, restore_id: int) -> tuple[BeginRestore, bytes]:
        """Return the assembled state, or reject it if it is incomplete or corrupt."""
        staged = self._get(restore_id)
        try:
            data = b"".join(_unpacked(staged.pieces, staged.begin.size))
        except (zlib.error, ValueError) as error:
            raise CommandRejected(
                "restore_damaged", f"cannot decompress a chunk: {error}"
            ) from None
        if len(data) != staged.begin.size:
            raise CommandRejected(
                "restore_incomplete", f"received {len(data)} of {staged.begin.size} bytes"
            )
        if hashlib.sha256(data).digest() != staged.begin.digest:
            raise CommandRejected("restore_damaged", "the restored state does not match its digest")
        return staged.begin, data

    def _abandon(self, restore_id: int) -> None:
        """Discard the restore, if it is the one in progress."""
        if self._staged is not None and self._staged.restore_id == restore_id:
            self._staged = None

    def enter(self, visible: int, *, past: int, gap: int) -> int:
        """Begin a generation at a visible index and return its number.

        `past` is the last known visible index of the previous generation.
        """
        self.number += 1
        self.gained = max(visible, past) + gap - visible
        self.shift += self.gained
        self._staged = None
        return self.number

    def encode(self, now_ms: int) -> bytes:
        """Encode the generation and any staged restore for a snapshot."""
        staged = self._staged
        if staged is not None and now_ms - staged.touched_ms > _TIMEOUT_MS:
            staged = self._staged = None
        head = _HEAD.pack(self.number, self.shift, staged is not None)
        if staged is None:
            return head
        parts = [
            head,
            _STAGED.pack(
                staged.restore_id,
                staged.begin.size,
                staged.begin.visible_index,
                staged.begin.foreign,
                staged.begin.digest,
                staged.touched_ms,
                len(staged.pieces),
            ),
        ]
        for piece in staged.pieces:
            parts += (_LENGTH.pack(len(piece)), piece)
        return b"".join(parts)

    @classmethod
    def read(cls, file: BinaryIO, *, whole: bool = True) -> Generations:
        """Read the data written by `encode`. Unless `whole`, skip the staged restore."""
        generations = cls()
        number, shift, has_staged = _HEAD.unpack(file.read(_HEAD.size))
        generations.number, generations.shift = number, shift
        if has_staged and whole:
            fields = _STAGED.unpack(file.read(_STAGED.size))
            restore_id, size, visible, foreign, digest, touched_ms, count = fields
            begin = BeginRestore(size, digest, visible, foreign)
            staged = generations._staged = _Staged(restore_id, begin, touched_ms)
            for _ in range(count):
                (length,) = _LENGTH.unpack(file.read(_LENGTH.size))
                staged.pieces.append(file.read(length))
                staged.stored += length
        return generations

    def _get(self, restore_id: int) -> _Staged:
        staged = self._staged
        if staged is None or staged.restore_id != restore_id:
            raise CommandRejected(
                "restore_unknown",
                "this restore was abandoned or replaced by another one; start it again",
            )
        return staged


def encode_generation_command(command: GenerationCommand) -> bytes:
    """Encode a generation command."""
    if isinstance(command, BeginRestore):
        return _BEGIN.pack(
            BEGIN_TAG, command.size, command.visible_index, command.foreign, command.digest
        )
    if isinstance(command, RestorePiece):
        return _PIECE.pack(PIECE_TAG, command.restore_id, command.number) + command.data
    if isinstance(command, BeginGeneration):
        return _ID.pack(GENERATION_TAG, command.gap)
    tag = FINISH_TAG if isinstance(command, FinishRestore) else ABANDON_TAG
    return _ID.pack(tag, command.restore_id)


def decode_generation_command(data: bytes) -> GenerationCommand | None:
    """Decode a generation command, or return None if the tag is of another kind.

    Raises:
        ValueError: The tag matches, but the data is malformed.
    """
    tag = data[0] if data else -1
    try:
        if tag == BEGIN_TAG:
            _, size, visible_index, foreign, digest = _BEGIN.unpack(data)
            return BeginRestore(size, digest, visible_index, foreign)
        if tag == PIECE_TAG:
            _, restore_id, number = _PIECE.unpack_from(data)
            return RestorePiece(restore_id, number, data[_PIECE.size :])
        if tag in {FINISH_TAG, ABANDON_TAG, GENERATION_TAG}:
            value = _ID.unpack(data)[1]
            if tag == GENERATION_TAG:
                return BeginGeneration(value)
            return FinishRestore(value) if tag == FINISH_TAG else AbandonRestore(value)
    except struct.error as error:
        raise ValueError(f"cannot decode a restore command: {error}") from None
    return None


def pack_piece(data: bytes) -> bytes:
    """Compress a chunk for `RestorePiece`."""
    return zlib.compress(data, 1)


def _unpacked(pieces: Sequence[bytes], size: int) -> Sequence[bytes]:
    """Decompress the chunks, producing at most `size` bytes."""
    whole, room = [], size
    for piece in pieces:
        inflater = zlib.decompressobj()
        data = inflater.decompress(piece, room + 1)
        room -= len(data)
        if room < 0 or not inflater.eof:
            raise ValueError("the data does not have the announced size")
        whole.append(data)
    return whole
