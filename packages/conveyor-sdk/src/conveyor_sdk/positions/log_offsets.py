"""Stable offsets that identify the log in which they are valid.

An offset alone cannot tell a Kafka topic from a recreated one. A reader therefore yields
`LogOffset`s, which user code passes on like any integer. Their log's identity is committed with the
position, and comes back in `resume`. The reader also reports gaps, offsets that hold no record, so
that the position of an idle partition does not stay on an offset that retention deletes.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

LOG_MARKER = b"#log:"
"""In a position, between the 8 bytes of the offset and the identity of its log."""
IDENTITY_BYTES_MAX = 256
_TIME = b"time:"


def time_position(milliseconds: int) -> bytes:
    """Return the position of a seek to a Unix time: offset 0, with the time as its log's identity.

    Only the reader can find the offset. The identity remains until the position advances.
    """
    return bytes(8) + LOG_MARKER + b"%s%d" % (_TIME, max(milliseconds, 0))


def sought_time(identity: bytes) -> int | None:
    """Return the time in the identity of a `time_position`, or None for any other identity."""
    return int(identity.removeprefix(_TIME)) if identity.startswith(_TIME) else None


class Progress(NamedTuple):
    """An offset, and the identity of the log from there on."""

    offset: int
    identity: bytes


class Log:
    """A log as one reader sees it.

    Attributes:
        identity: Only the reader interprets it. Empty: unknown.
        on_gap: Called with the first offset of a gap and with its end.
    """

    __slots__ = ("identity", "on_gap")

    def __init__(self, identity: bytes) -> None:
        self.identity = identity
        self.on_gap: Callable[[int, Progress], None] | None = None

    def offset(self, number: int) -> LogOffset:
        """Return an offset in this log."""
        offset = LogOffset(number)
        offset.log = self
        return offset

    def report_gap(self, start: int, end: Progress) -> None:
        """Report that the offsets from `start` up to `end` hold no record.

        An empty gap identifies the log of a position that was stored without an identity.
        """
        if self.on_gap is not None:
            self.on_gap(start, end)


class LogOffset(int):
    """An offset with its log. A copy is a plain integer."""

    log: Log

    def __reduce__(self) -> tuple[type[int], tuple[int]]:
        return int, (int(self),)


class LogTracker:
    """Tracks the log identity changes and gaps to report for one open partition.

    Args:
        on_gap: The gap callback to install on each tracked `Log`.

    Attributes:
        gap_end: The end of a gap after the last record, until it is sent.
        has_log: Whether the source's offsets are `LogOffset`s.
    """

    def __init__(self, on_gap: Callable[[int, Progress], None]) -> None:
        self.gap_end: Progress | None = None
        self.has_log = False
        self._on_gap = on_gap
        self._log: Log | None = None
        self._latest = b""
        self._changes: deque[Progress] = deque()
        self._sent = b""

    def identity_at(self, offset: object, stored: bytes) -> bytes:
        """Return the identity of an offset's log, by default the latest or the stored one."""
        return offset.log.identity if type(offset) is LogOffset else self._latest or stored

    def resume(self, offset: int, stored: bytes) -> LogOffset:
        """Return `resume` for a generator. `stored` is the identity in the stored position."""
        resume = Log(self._latest or stored).offset(offset)
        resume.log.on_gap = self._on_gap
        return resume

    def follow(self, offset: LogOffset) -> None:
        """Track the offset of a yielded record."""
        if offset.log is not self._log:
            self._log, self.has_log = offset.log, True
            self._log.on_gap = self._on_gap
            self._change(Progress(int(offset), offset.log.identity))

    def skip(self, end: Progress) -> None:
        """Track a gap that begins directly after the last record."""
        self.gap_end, self._log = end, None
        self._change(end)

    def new_identity(self, offset: int) -> bytes | None:
        """Return the identity to send before a batch that ends with `offset`, if it has changed."""
        identity = self._sent
        while self._changes and self._changes[0].offset <= offset:
            identity = self._changes.popleft().identity
        if self.gap_end is not None and self.gap_end.offset <= offset:
            self.gap_end = None
        if identity == self._sent:
            return None
        self._sent = identity
        return identity

    def take_gap(self) -> Progress | None:
        """Return the gap to send. Every record must have been sent."""
        end, self.gap_end = self.gap_end, None
        if end is not None:
            self._changes.clear()
            self._sent = end.identity
        return end

    def _change(self, change: Progress) -> None:
        if change.identity != self._latest:
            self._latest = change.identity
            self._changes.append(change)
