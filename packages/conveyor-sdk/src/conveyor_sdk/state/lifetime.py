"""How long the entries of a state last: until they are deleted, or for a while in event time."""

from __future__ import annotations

from collections.abc import Callable
from time import time_ns

from conveyor_sdk.state.backends.persistent_values import FOREVER
from conveyor_sdk.state.entries import Entries

EARLIEST = -FOREVER
"""Before every moment."""


class Lifetime:
    """That of the entries of one name, within one call.

    A while is counted from the event time of the record that is handled. The watermark will not do:
    where old records are read, it is days behind them at one moment and has caught up at the next.

    Args:
        entries: Whose it is.
        watermark: If it is known.
        kept: For so long an entry lasts after it was set; None: until it is deleted.
        record_moment: Returns the event time of what is handled, if there is one.

    Attributes:
        now: The time of entries that end until then is over.
        is_limited: Whether entries end by themselves.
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
        """Return until when an entry lasts that is set now.

        Without event time and watermark nobody knows when that is, and the first watermark tells
        (`Entries.date`). A record from the future counts as one of the present.

        Args:
            is_final: It is compared with other ends, so it must not change: then the clock tells.
        """
        if self._kept is None:
            return FOREVER
        moment = self._record_moment()
        if moment is not None:
            return max(min(moment, self._present), self.now) + self._kept
        if self.now != EARLIEST:
            return self.now + self._kept
        return self._present + self._kept if is_final else FOREVER - self._kept
