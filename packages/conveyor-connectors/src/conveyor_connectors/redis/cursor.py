"""A position in a Redis stream, and the accounting that detects entries trimmed before it.

IDs are sparse, and Redis does not record how far it has trimmed. It does count the entries ever
added, so the cursor counts those that it has passed, and compares the two.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

import msgspec

SEQUENCE_BITS = 20
SEQUENCE_LIMIT = (1 << SEQUENCE_BITS) - 1
MILLISECONDS_LIMIT = (1 << 43) - 1
"""Both parts of a supported ID are below their limit."""


def offset_of(entry_id: bytes) -> int:
    """Return the offset of an ID. A part that is too large counts as its limit."""
    milliseconds, sequence = map(int, entry_id.split(b"-"))
    return min(milliseconds, MILLISECONDS_LIMIT) << SEQUENCE_BITS | min(sequence, SEQUENCE_LIMIT)


def exact_offsets(ids: list[bytes]) -> list[int] | None:
    """Return the offsets of ascending IDs, or None if an ID is not supported."""
    parts = msgspec.json.decode(b"[%s]" % b",".join(ids).replace(b"-", b","))  # Faster than `int`.
    times, sequences = parts[::2], parts[1::2]
    if ids and (times[-1] >= MILLISECONDS_LIMIT or max(sequences) >= SEQUENCE_LIMIT):
        return None
    return [time << SEQUENCE_BITS | n for time, n in zip(times, sequences, strict=True)]


def id_of(offset: int) -> str:
    """Return the ID at an offset."""
    return f"{offset >> SEQUENCE_BITS}-{offset & SEQUENCE_LIMIT}"


class Extent(NamedTuple):
    """The state of a stream. The default describes a missing one.

    Attributes:
        first: The offset of the oldest entry, or `end` if there is none.
        end: The offset after the last entry ever added.
        added: How many entries were ever added.
        removed: How many of them were trimmed or deleted.
    """

    first: int = 1
    end: int = 1
    added: int = 0
    removed: int = 0


@dataclass(slots=True)
class Cursor:
    """How far a stream has been read.

    Attributes:
        offset: The next offset to read.
        passed: A lower bound for the number of entries that were read or deliberately skipped.
            None after a seek, until the cursor is at either end of the stream.
    """

    offset: int
    passed: int | None = None

    def loss(self, stream: Extent) -> str:
        """Return a predicate that says why unread entries may be gone, or an empty string."""
        passed, is_before_all = self.passed or 0, self.offset <= stream.first
        if self.offset > stream.end or passed > (stream.removed if is_before_all else stream.added):
            return "was deleted, recreated or rolled back, so unread entries may be lost"
        if self.offset < stream.first and stream.removed > passed:
            return f"was trimmed, and up to {stream.removed - passed} unread entries are lost"
        return ""

    def advance(self, stream: Extent, count: int, offset: int) -> None:
        """Move to `offset`, past `count` entries that were read atomically with `stream`."""
        if offset >= stream.end:
            self.passed = stream.added
        elif self.offset <= stream.first:
            self.passed = stream.removed + count
        elif self.passed is not None:
            self.passed += count
        self.offset = offset

    def identity(self) -> bytes:
        """Return what is stored with the position; see `landmark`."""
        return b"redis:" if self.passed is None else b"redis:%d:%d" % (self.offset, self.passed)
