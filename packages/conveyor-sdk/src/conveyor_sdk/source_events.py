"""What a source can yield in addition to records."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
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


LOWEST_WATERMARK_LIMIT, NO_WATERMARK_LIMIT = -(2**63), 2**63 - 1


@dataclass(frozen=True, slots=True)
class WatermarkLimit:
    """Holds a partition's watermark back, because older records will follow.

    It needs stable offsets, and applies until the next one. Older sidecars ignore it.

    Attributes:
        offset: The first offset that it applies to, which must not have been yielded yet.
        time_us: For the watermark, later event times count as this one, in Unix microseconds.
    """

    offset: int
    time_us: int


@dataclass(frozen=True, slots=True)
class ReplicationLag:
    """Reports how far a partition is behind the log of a database, for status and metrics.

    Attributes:
        seconds: The age of the oldest unread change, if it is known.
        unread_bytes: The size of the unread log, if it is known.
        retained_bytes: The size of the log that the server keeps for this source, if any.
        activity: The current step of a snapshot. Empty while the source follows the log.
        warning: What an operator should attend to.
    """

    seconds: float | None = None
    unread_bytes: int | None = None
    retained_bytes: int | None = None
    activity: str = ""
    warning: str = ""

    def report(self) -> None:
        """Report from a task that the generator has started, which backpressure does not stop."""
        if (listener := lag_listener.get()) is not None:
            listener(self)


lag_listener: ContextVar[Callable[[ReplicationLag], None] | None] = ContextVar("lag", default=None)
"""Receives the reports of the current partition."""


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
