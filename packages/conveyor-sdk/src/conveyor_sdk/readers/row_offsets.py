"""The offsets that the text readers yield with a table, including those of its bad lines."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

Offsets = NDArray[np.int64]

TEXT_CHARACTERS_MAX = 4000
"""How much of a bad line its dead letter shows."""


class BadRow(NamedTuple):
    """A row that becomes a dead letter: its offset, what is wrong with it, and its content.

    `text` is an excerpt. `payload` is the whole row, if a redrive can send it as a record.
    """

    offset: int
    reason: str
    text: str
    payload: bytes = b""


@dataclass(frozen=True, slots=True, eq=False)
class RowOffsets:
    """The offset of each row of a table, and the bad lines that were left out of it.

    A source yields it with the table, and the bad lines become dead letters.

    Attributes:
        values: One increasing offset per row.
        bad_rows: The bad lines, in the order of their offsets.
    """

    values: Offsets
    bad_rows: Sequence[BadRow] = ()

    def __len__(self) -> int:
        return len(self.values)

    def filter(self, mask: Any) -> RowOffsets:
        """Return the offsets of `table.filter(mask)`. The bad lines are kept."""
        if hasattr(mask, "fill_null"):
            mask = mask.fill_null(False)
        return RowOffsets(self.values[np.asarray(mask, dtype=bool)], self.bad_rows)


def without(count: int, faults: Mapping[int, object]) -> NDArray[np.bool_]:
    """Return a mask of `count` rows that is false at the indexes in `faults`."""
    keep = np.ones(count, dtype=bool)
    keep[list(faults)] = False
    return keep
