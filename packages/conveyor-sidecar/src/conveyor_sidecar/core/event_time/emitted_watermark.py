"""The watermark up to which a windowed stage has emitted its results.

In a response, the service reports that it has emitted all windows that end by some time. That
becomes true for downstream stages once every record that was in flight here at that moment is
acknowledged, since those include the outputs of this and earlier responses. After that, no result
from before that time can arrive.

After a crash, the service may have stored outputs that leave only when their input is redelivered.
A report therefore has no effect if a record that it waits for is abandoned, and is not considered
while a producer is recovering (`watermark_rounds`).
"""

from __future__ import annotations

from collections.abc import Iterable

from conveyor_sidecar.core.lanes.ack_tracking import PendingAck


class EmittedWatermark:
    """The emitted watermark of one instance.

    Attributes:
        until_us: Windows that end by this time, in Unix microseconds, are acknowledged by the whole
            pipeline. None if unknown.
    """

    def __init__(self) -> None:
        self.until_us: int | None = None
        self._answered_us: int | None = None
        self._waits = False

    @property
    def is_reported(self) -> bool:
        """Whether the service has reported that it has windows; a time of 0 means only that."""
        return self._answered_us is not None

    def answered(self, until_us: int | None) -> None:
        """Note the time up to which the service has emitted, or None if not reported."""
        if until_us is not None and (self._answered_us is None or until_us > self._answered_us):
            self._answered_us = until_us

    def look(self, under_way: Iterable[PendingAck]) -> None:
        """Make the latest report take effect once the records in flight are acknowledged."""
        if self._waits or self._answered_us == self.until_us:
            return
        self._waits = True
        word = _Report(self, self._answered_us)
        for ack in under_way:
            word.wait_for(ack)
        word.release()

    def reached(self, until_us: int | None) -> None:
        """Advance the watermark, because the awaited records are acknowledged."""
        self.until_us, self._waits = until_us, False


class _Report(PendingAck):
    """A service's report that is waiting for the records in flight."""

    __slots__ = ("_given_out", "_until_us")

    def __init__(self, given_out: EmittedWatermark, until_us: int | None) -> None:
        super().__init__()
        self._given_out, self._until_us = given_out, until_us

    def share_outcome(self, first: PendingAck) -> None:
        """Keep the current watermark if the outputs of awaited records may have been discarded."""
        if first.abandoned:
            self._until_us = self._given_out.until_us

    def on_end(self) -> None:
        """Make the report take effect."""
        self._given_out.reached(self._until_us)
