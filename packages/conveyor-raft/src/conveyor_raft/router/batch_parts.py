"""Atomic batches that are too large for one log entry.

One `conveyor apply` can contain a thousand documents, and must record all or none. Such a batch is
compressed and split into parts. The parts are staged in the state without any effect, and the entry
of the last part applies the whole batch. If the proposer dies before that, nothing has happened.

A batch that fits into one entry is written unchanged, so that routers of earlier releases can read
it. At most one batch is staged, and the first part of another replaces it. A part that is out of
sequence is rejected.
"""

from __future__ import annotations

import zlib

from conveyor_raft.errors import CommandRejected
from conveyor_raft.router.commands import Batch, BatchPart, RouterCommand, SingleCommand
from conveyor_raft.router.parts import PART_BYTES_MAX
from conveyor_raft.router.records import WaitingPart
from conveyor_raft.router.state import RouterState

ENTRY_BYTES_MAX = 1024 * 1024
"""The maximum size of a batch in one log entry."""
PIECE_BYTES_MAX = ENTRY_BYTES_MAX - 1024
"""The maximum size of the commands in such a batch, leaving room for the envelope."""
BATCH_BYTES_MAX = 64 * 1024 * 1024
"""The maximum size of a batch before compression."""
PARTS_MAX = 64
COMPRESSION = 1
"""The fastest zlib level, which is enough for similar documents."""


def parts_of(batch: Batch, batch_id: str) -> tuple[RouterCommand, ...]:
    """Return the commands that apply `batch` atomically when they are proposed in order.

    Args:
        batch: The batch to apply.
        batch_id: A unique ID for the batch.

    Raises:
        ValueError: The batch is too large even when it is split.
    """
    plain = batch.encode()
    if len(plain) <= ENTRY_BYTES_MAX:
        return (batch,)
    data = zlib.compress(plain, COMPRESSION) if len(plain) <= BATCH_BYTES_MAX else b""
    if not data or len(data) > PARTS_MAX * PART_BYTES_MAX:
        raise ValueError(f"a batch of {len(plain)} bytes is too large")
    cuts = range(0, len(data), PART_BYTES_MAX)
    return tuple(
        BatchPart(
            batch_id=batch_id,
            number=number,
            last=number == len(cuts) - 1,
            data=data[cut : cut + PART_BYTES_MAX],
        )
        for number, cut in enumerate(cuts)
    )


def pieces_of(batch: Batch) -> tuple[Batch, ...]:
    """Split a batch into smaller batches that each fit into one entry.

    This is the fallback while a router does not support parts. Only each piece is atomic: if the
    proposer dies, the earlier pieces remain applied.
    """
    pieces: list[list[SingleCommand]] = [[]]
    room = PIECE_BYTES_MAX
    for command in batch.commands:
        size = len(command.encode())
        if size > room and pieces[-1]:
            pieces.append([])
            room = PIECE_BYTES_MAX
        pieces[-1].append(command)
        room -= size
    return tuple(Batch(commands=tuple(piece)) for piece in pieces)


def clearing_part(batch_id: str) -> BatchPart:
    """Return a command that clears abandoned parts, by sending an empty batch."""
    data = zlib.compress(Batch(commands=()).encode())
    return BatchPart(batch_id=batch_id, number=0, last=True, data=data)


def take_part(state: RouterState, part: BatchPart) -> Batch | None:
    """Stage a part. On the last one, clear the staged parts and return the whole batch."""
    before = sorted(state.waiting_parts.values(), key=lambda one: one.number)
    if part.number == 0:
        for left in before:
            state.drop(left)
        before = []
    if [(one.batch_id, one.number) for one in before] != [
        (part.batch_id, number) for number in range(part.number)
    ]:
        raise CommandRejected(
            "conflict", f"part {part.number + 1} of a batch does not follow the one before it"
        )
    if not part.last:
        if part.number >= PARTS_MAX:
            raise CommandRejected("invalid", f"a batch has at most {PARTS_MAX} parts")
        waiting = WaitingPart(batch_id=part.batch_id, number=part.number, data=part.data)
        state.put(waiting, quiet=True)
        return None
    for one in before:
        state.drop(one)
    return _whole(b"".join([*(one.data for one in before), part.data]))


def _whole(data: bytes) -> Batch:
    stream = zlib.decompressobj()
    try:
        plain = stream.decompress(data, BATCH_BYTES_MAX)
    except zlib.error as error:
        raise CommandRejected("invalid", f"the parts are no batch: {error}") from error
    command = RouterCommand.decode(plain) if stream.eof else None
    if not isinstance(command, Batch):
        raise CommandRejected("invalid", "the parts are no batch, or one that is too large")
    return command
