"""Matches the `WatermarkLimit` events of a partition to its batches, which are cut later."""

from __future__ import annotations

from collections import deque

from conveyor_sdk.source_events import NO_WATERMARK_LIMIT, WatermarkLimit


class WatermarkLimits:
    """The limits of the rows that are not sent yet, and so at most one for each of those."""

    def __init__(self) -> None:
        self._pending: deque[WatermarkLimit] = deque()
        self._current = self._sent = NO_WATERMARK_LIMIT

    def add(self, limit: WatermarkLimit) -> None:
        """Note a limit, which replaces those from its offset on."""
        while self._pending and self._pending[-1].offset >= limit.offset:
            self._pending.pop()
        self._pending.append(limit)

    def change_for(self, first: int, last: int) -> int | None:
        """Return the lowest limit of a batch's offsets, unless the previous batch had the same."""
        lowest = self._current
        while self._pending and self._pending[0].offset <= last:
            limit = self._pending.popleft()
            self._current = limit.time_us
            lowest = limit.time_us if limit.offset <= first else min(lowest, limit.time_us)
        before, self._sent = self._sent, lowest
        return None if lowest == before else lowest
