"""`Batch`, the rows that are sent together and what must be in the journal before them."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import groupby

import numpy as np
import pyarrow as pa

from conveyor_connectors.files.formats import Piece
from conveyor_connectors.files.history import Entry, Version
from conveyor_sdk.readers.row_offsets import RowOffsets

FULL_BYTES = 1024 * 1024


@dataclass(slots=True)
class Batch:
    """Several small files, or a part of a large one.

    Attributes:
        entries: The entries to store first.
        seen: The versions to store with them.
        pieces: The rows. Their places are offsets.
        size: The memory that the rows take.
        stored_bytes: How much of the files, as they are stored, the rows stand for.
    """

    entries: list[Entry] = field(default_factory=list)
    seen: list[Version] = field(default_factory=list)
    pieces: list[Piece] = field(default_factory=list)
    size: int = 0
    stored_bytes: float = 0

    @property
    def is_full(self) -> bool:
        """Whether the batch should be sent before more is added."""
        return self.size >= FULL_BYTES

    def add(self, piece: Piece, shift: int) -> None:
        """Add rows whose offsets are their places plus `shift`."""
        bad_rows = [bad._replace(offset=bad.offset + shift) for bad in piece.bad_rows]
        self.pieces.append(Piece(piece.table, piece.places + shift, bad_rows))
        self.size += piece.table.get_total_buffer_size() + piece.places.nbytes
        self.size += sum(len(bad.text) + len(bad.reason) + len(bad.payload) for bad in bad_rows)

    def extend(self, other: Batch) -> None:
        """Append another batch."""
        self.entries += other.entries
        self.seen += other.seen
        self.pieces += other.pieces
        self.size += other.size
        self.stored_bytes += other.stored_bytes

    def tables(self) -> Iterator[tuple[pa.Table, RowOffsets]]:
        """Yield one table for each run of pieces that have the same schema."""
        for _, group in groupby(self.pieces, lambda piece: piece.table.schema):
            run = list(group)
            table = pa.concat_tables(piece.table for piece in run).combine_chunks()
            bad_rows = [bad for piece in run for bad in piece.bad_rows]
            yield table, RowOffsets(np.concatenate([piece.places for piece in run]), bad_rows)
