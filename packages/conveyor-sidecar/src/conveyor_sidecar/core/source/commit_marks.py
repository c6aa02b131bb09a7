"""Builds the commit marks of one source partition (`conveyor_sdk.carrier.progress`)."""

from __future__ import annotations

from collections import deque

from conveyor_sdk.carrier.lineage import Origin
from conveyor_sdk.carrier.progress import CommitMark
from conveyor_sidecar.core.lanes.ack_tracking import PendingAck

RANGES_MAX = 1_024
"""The maximum complete ranges per mark. For older offsets a service keeps exact record IDs."""


class MarkBuilder:
    """Tracks which offsets were acknowledged without a dead letter.

    Args:
        origin: The partition.
        first_offset: The offset at which this reader starts.
        replays_from: See `CommitMark`; None with stable offsets.

    Attributes:
        committed: The latest offset that this reader has committed.
    """

    __slots__ = ("_complete", "_origin", "committed", "first_offset", "replays_from")

    def __init__(self, origin: Origin, first_offset: int, replays_from: int | None) -> None:
        self._origin = origin
        self.first_offset = first_offset
        self.replays_from = replays_from
        self.committed = 0
        self._complete: deque[tuple[int, int]] = deque(maxlen=RANGES_MAX)

    def acknowledged(self, start: int, end: int, batch: PendingAck) -> None:
        """Record the outcome of the next batch in offset order."""
        if batch.outcome_unknown:
            return
        if batch.dead_letters:
            own = [offset for origin, offset in batch.dead_letters if origin == self._origin]
            for offset in sorted(own):
                if start <= offset < end:
                    self._add(start, offset)
                    start = offset + 1
        self._add(start, end)

    def mark(self, *, is_last: bool = False) -> CommitMark:
        """Return the current mark."""
        end = self.committed
        complete = tuple([(first, min(last, end)) for first, last in self._complete if first < end])
        first_offset = 0 if self.replays_from is None else self.first_offset
        return CommitMark(self._origin, end, complete, self.replays_from, first_offset, is_last)

    def _add(self, start: int, end: int) -> None:
        if self._complete and self._complete[-1][1] == start:
            start = self._complete.pop()[0]
        if start < end:
            self._complete.append((start, end))
