"""What a source can yield in addition to records."""

from __future__ import annotations

from dataclasses import dataclass

from conveyor_sdk.record import Record


@dataclass(frozen=True, slots=True)
class Advance:
    """Moves a source's position without a record: `yield Advance(position)`.

    The position is committed once all earlier records are acknowledged.

    Attributes:
        position: The new `resume` value. With stable offsets, it is the next offset to read.
    """

    position: object


@dataclass(frozen=True, slots=True)
class Backlog:
    """Reports how much a partition has not read yet: `yield Backlog(records)`.

    Attributes:
        records: The number of unread records, which may be an estimate.
    """

    records: int


@dataclass(frozen=True, slots=True)
class Unreadable:
    """Input that the source cannot parse: `yield Unreadable(data, reason), position`.

    It becomes a dead letter that keeps the original bytes, and a redrive sends them downstream
    unchanged. Input that is too large for a dead letter stops the partition instead.

    Attributes:
        data: The input, optionally as a `Record` with its key and headers.
        reason: What is wrong with the input, and where it is.
    """

    data: bytes | Record[bytes]
    reason: str
