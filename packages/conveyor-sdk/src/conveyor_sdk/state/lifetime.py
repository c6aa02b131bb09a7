"""The lifetime of state entries: unlimited, or a TTL in event time."""

from __future__ import annotations

from collections.abc import Callable
from time import time_ns

from conveyor_sdk.state.backends.persistent_values import FOREVER
from conveyor_sdk.state.entries import Entries

EARLIEST = -FOREVER
"""A time before all others."""


class Lifetime:
    """Computes the expiry of one named state's entries during one call.

    A TTL counts from the event time of the current record. The watermark would be unsuitable:
    during a backfill it can be days behind the records and then suddenly catch up.

    Args:
        entries: The state's entries.
        watermark: The watermark, if it is known.
        kept: The TTL in microseconds, or None for no expiry.
        record_moment: Returns the event time of the current record, if there is one.

    Attributes:
        now: Entries that end at or before this time have expired.
        is_limited: Whether entries expire.
    """

    def __init__(
        self,
        entries: Entries,
        watermark: int | None,
        kept: int | None,
        record_moment: Callable[[], int | None],
    ) -> None:
        self._kept = kept
        self._record_moment = record_moment
        self._present = time_ns() // 1_000
        self.now = EARLIEST if watermark is None else watermark
        self.is_limited = kept is not None
        if kept is not None and watermark is None:
            entries.await_date()
        elif kept is not None and watermark is not None:
            entries.date(FOREVER, watermark)
            entries.expire(watermark)

    def end(self, *, is_final: bool = False) -> int:
        """Return the expiry time of an entry that is set now.

        Without an event time or a watermark, this is a placeholder that the first watermark
        replaces (`Entries.date`). An event time in the future counts as the present.

        Args:
            is_final: The result will be compared with other ends, so use the wall clock instead of
                a placeholder.
        """
        if self._kept is None:
            return FOREVER
        moment = self._record_moment()
        if moment is not None:
            return max(min(moment, self._present), self.now) + self._kept
        if self.now != EARLIEST:
            return self.now + self._kept
        return self._present + self._kept if is_final else FOREVER - self._kept
