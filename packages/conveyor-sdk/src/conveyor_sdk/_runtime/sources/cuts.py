"""Cuts a partition's rows into tables where its cut plan demands (docs/internals/tables.md).

This module sees only offsets, and needs no Arrow. The caller slices and joins the rows.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Iterator, Sequence
from enum import Enum, auto
from typing import NamedTuple

from conveyor_sdk.errors import Busy

RETRY_AFTER_S = 10.0


class Role(Enum):
    """What to do with a span of rows."""

    FREE = auto()
    """The plan does not cover the rows, so they may be cut anywhere."""
    PART = auto()
    """The rows belong to a planned table that continues in later rows."""
    LAST = auto()
    """The rows complete a planned table, together with the preceding `PART` spans."""


class Span(NamedTuple):
    """The rows from index `start` up to `stop` of a yielded table."""

    start: int
    stop: int
    role: Role


class Cutter:
    """Follows one open partition through its cut plan. Offsets must increase.

    Args:
        ranges: The planned tables: first offset, end offset, first offset, end offset ...
        horizon: Every other row below this offset is a table of its own.
        resume: The first offset that is read.

    Attributes:
        is_inside: Whether a planned table has begun and is not complete.

    Raises:
        Busy: From any method, if the input no longer has the planned rows.
    """

    def __init__(self, ranges: Sequence[int], horizon: int, resume: int) -> None:
        pairs = zip(ranges[::2], ranges[1::2], strict=True)
        self._ranges = deque((first, end) for first, end in pairs if end > resume)
        self._horizon = horizon
        self._resume = resume
        self.is_inside = False

    @property
    def expects_tables(self) -> bool:
        """Whether planned tables remain."""
        return bool(self._ranges)

    def spans(self, offsets: Sequence[int]) -> Iterator[Span]:
        """Divide the rows of a yielded table."""
        start = 0
        while start < len(offsets):
            span = self._next_span(offsets, start)
            yield span
            start = span.stop

    def record(self, offset: int) -> None:
        """Check a single record or a bad row, which cannot be part of a table."""
        if self._ranges and offset >= self._ranges[0][0]:
            raise self.changed(f"offset {offset} is now a single record or a bad row")

    def allows_gap(self, end: int) -> bool:
        """Return whether the position may move to `end`, which must be outside planned tables."""
        if not self._ranges or end <= self._ranges[0][0]:
            return True
        if end >= self._ranges[0][1]:
            raise self.changed(f"there is no row at offset {self._ranges[0][1] - 1} now")
        return False

    def end(self) -> None:
        """Check the end of a bounded partition."""
        if self._ranges:
            raise self.changed("the input now ends before its last row")

    def changed(self, how: str) -> Busy:
        """Return the error for a planned table that cannot be repeated."""
        first, end = self._ranges[0]
        return cannot_repeat(first, end - 1, how)

    def _next_span(self, offsets: Sequence[int], start: int) -> Span:
        offset = offsets[start]
        if self._ranges and offset >= self._ranges[0][0]:
            return self._planned_span(offsets, start)
        if offset < self._horizon:
            return Span(start, start + 1, Role.LAST)
        stop = bisect_left(offsets, self._ranges[0][0], start) if self._ranges else len(offsets)
        return Span(start, stop, Role.FREE)

    def _planned_span(self, offsets: Sequence[int], start: int) -> Span:
        first, end = self._ranges[0]
        # The position is inside a planned table only if its rows were since sent as records.
        if not self.is_inside and offsets[start] != first and first >= self._resume:
            raise self.changed(f"there is no row at offset {first} now")
        stop = bisect_left(offsets, end, start)
        if stop > start and offsets[stop - 1] == end - 1:
            self._ranges.popleft()
            self.is_inside = False
            return Span(start, stop, Role.LAST)
        if stop < len(offsets):
            raise self.changed(f"there is no row at offset {end - 1} now")
        self.is_inside = True
        return Span(start, stop, Role.PART)


def cannot_repeat(first: int, last: int, how: str) -> Busy:
    """Return the error for the table with the offsets `first` to `last`."""
    return Busy(
        f"cannot repeat the table with offsets {first} to {last}, which may already be written: "
        f"{how}. Restore the input and the source's code, or run `conveyor seek PIPELINE` to "
        "continue elsewhere, which can duplicate rows",
        after=RETRY_AFTER_S,
    )
