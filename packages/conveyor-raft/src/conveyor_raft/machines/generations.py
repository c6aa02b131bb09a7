"""Generations: a state that was replaced is not the continuation of the one before, and says so.

What for: a backup is restored *through the log*, so that every node replaces its state at the same
entry, whoever leads, and a node that was away does it when it catches up. And whoever held
something of the former state must learn that it is void: the generation counts up, all sessions
end, and the state machine is told (`GenerationAware`), so that it can raise what others are fenced
by.

The backup travels as commands: `BeginRestore` announces it, `RestorePiece` carries compressed
pieces, `FinishRestore` checks the whole by its SHA-256 and puts it in place. Until then nothing of
it is visible; a restoration that was given up is forgotten with the next one, or with time.

Rules kept:

* A restoration that fails, for whatever reason, is a refusal that leaves the state as it was, on
  every node.
* The index that a state machine sees (`Entry.index`, the *visible* index) never goes back, not even
  when a backup is restored into a new cluster, whose log begins at 1: the visible index is the
  log's plus a shift. Where entries of the former life may be unknown here, the shift leaves a gap
  for them, so session ids, revisions and fencing tokens of the former life stay in the past.
* What is kept of a restoration is part of every snapshot, and bounded.

Theory: etcd's `--bump-revision` for restored members; hashicorp/raft's user snapshots, which jump
the index for the same reason.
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
"""The largest state that is restored through the log; a larger one is restored offline."""
INDEX_GAP = 1_000_000_000
"""Indexes left out where the former life may have used some that are not known here."""
_TIMEOUT_MS = 600_000
BEGIN_TAG, PIECE_TAG, FINISH_TAG, ABANDON_TAG, GENERATION_TAG = range(5, 10)

_BEGIN = struct.Struct("<BQQ?32s")
_PIECE = struct.Struct("<BQI")
_ID = struct.Struct("<BQ")
_HEAD = struct.Struct("<IQ?")
_STAGED = struct.Struct("<QQQ?32sQI")
_LENGTH = struct.Struct("<I")


class BeginRestore(NamedTuple):
    """Announce a state of `size` bytes. Result: the id of the restoration.

    `visible_index` is the last that the state has seen; `foreign`: it may have gone on elsewhere.
    """

    size: int
    digest: bytes
    visible_index: int
    foreign: bool


class RestorePiece(NamedTuple):
    """The next piece, compressed; one that is there already is ignored. Result: None."""

    restore_id: int
    number: int
    data: bytes


class FinishRestore(NamedTuple):
    """Replace the state. Result: the generation that begins."""

    restore_id: int


class AbandonRestore(NamedTuple):
    """Forget it. Result: None."""

    restore_id: int


class BeginGeneration(NamedTuple):
    """Go on with the same state, after a life whose end may be unknown. Result: the generation."""

    gap: int = INDEX_GAP


GenerationCommand = BeginRestore | RestorePiece | FinishRestore | AbandonRestore | BeginGeneration
Preparation = BeginRestore | RestorePiece | AbandonRestore
GENERATION_COMMANDS = (BeginRestore, RestorePiece, FinishRestore, AbandonRestore, BeginGeneration)


@runtime_checkable
class GenerationAware(Protocol):
    """A state machine that wants to know when its state is not the continuation of the last."""

    def begin_generation(self, entry: Entry[int]) -> None:
        """Void what must not live twice; the command of the entry is the generation.

        Called on every node at the same entry, after the state was replaced; deterministic.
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
    """The generation of one state, and what has arrived of its next."""

    def __init__(self) -> None:
        self.number = 1
        self.shift = 0
        """What the visible index is ahead of the log's."""
        self.gained = 0
        """By how much the last generation moved the shift."""
        self._staged: _Staged | None = None

    def prepare(self, visible: int, now_ms: int, command: Preparation) -> int | None:
        """Take a step that changes nothing yet; return the id of a restoration that begins."""
        if isinstance(command, BeginRestore):
            return self._begin(visible, now_ms, command)
        if isinstance(command, RestorePiece):
            self._add(now_ms, command)
        else:
            self._abandon(command.restore_id)
        return None

    def _begin(self, visible: int, now_ms: int, command: BeginRestore) -> int:
        """Take up a restoration, in the place of any other."""
        if command.size > RESTORE_BYTES_MAX:
            raise CommandRejected(
                "restore_too_large",
                f"a state of {command.size} bytes; at most {RESTORE_BYTES_MAX} are restored through"
                " the log. Restore it offline: conveyor-raft restore --data-dir",
            )
        self._staged = _Staged(visible, command, now_ms)
        return visible

    def _add(self, now_ms: int, command: RestorePiece) -> None:
        """Keep the next piece."""
        staged = self._get(command.restore_id)
        have = len(staged.pieces)
        if command.number < have:
            return
        if command.number > have:
            raise CommandRejected(
                "restore_gap", f"piece {command.number} of a restoration that has {have}"
            )
        if staged.stored + len(command.data) > RESTORE_BYTES_MAX:
            raise CommandRejected("restore_too_large", "the pieces are larger than announced")
        staged.touched_ms = now_ms
        staged.pieces.append(command.data)
        staged.stored += len(command.data)

    def content(self, restore_id: int) -> tuple[BeginRestore, bytes]:
        """Return the whole state, or refuse what is incomplete or damaged."""
        staged = self._get(restore_id)
        try:
            data = b"".join(_unpacked(staged.pieces, staged.begin.size))
        except (zlib.error, ValueError) as error:
            raise CommandRejected("restore_damaged", f"a piece cannot be read: {error}") from None
        if len(data) != staged.begin.size:
            raise CommandRejected(
                "restore_incomplete", f"{len(data)} bytes have arrived of {staged.begin.size}"
            )
        if hashlib.sha256(data).digest() != staged.begin.digest:
            raise CommandRejected("restore_damaged", "the digest of the restored state differs")
        return staged.begin, data

    def _abandon(self, restore_id: int) -> None:
        """Forget it; nothing happens if it is not there."""
        if self._staged is not None and self._staged.restore_id == restore_id:
            self._staged = None

    def enter(self, visible: int, *, past: int, gap: int) -> int:
        """Begin a generation at this visible index; return its number.

        `past` is the last visible index that is known of the former life.
        """
        self.number += 1
        self.gained = max(visible, past) + gap - visible
        self.shift += self.gained
        self._staged = None
        return self.number

    def encode(self, now_ms: int) -> bytes:
        """Return what belongs into a snapshot."""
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
        """Return what stands at the beginning of a file; or, of that, only the numbers."""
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
                "another restoration has begun since, or this one was given up; begin again",
            )
        return staged


def encode_generation_command(command: GenerationCommand) -> bytes:
    """Return a command as bytes."""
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
    """Return the command of the bytes; None if they are something else.

    Raises:
        ValueError: they begin like one, and are none.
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
        raise ValueError(f"a step of a restoration that cannot be read: {error}") from None
    return None


def pack_piece(data: bytes) -> bytes:
    """Return the data of a `RestorePiece`."""
    return zlib.compress(data, 1)


def _unpacked(pieces: Sequence[bytes], size: int) -> Sequence[bytes]:
    """Return the pieces as they were; no more than `size` bytes, whatever they claim."""
    whole, room = [], size
    for piece in pieces:
        inflater = zlib.decompressobj()
        data = inflater.decompress(piece, room + 1)
        room -= len(data)
        if room < 0 or not inflater.eof:
            raise ValueError("they hold more than was announced, or less")
        whole.append(data)
    return whole
