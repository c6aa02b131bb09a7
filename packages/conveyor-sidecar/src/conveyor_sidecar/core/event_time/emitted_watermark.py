"""How far a stage with windows has given out what it makes of them.

Its service says with an answer that all windows which end until some moment are given out. That is
true for the stages behind it when everything has ended that is under way here at that time: among
it is what the service gave out in this answer, and in others before. Then no result from before
that moment can come any more.
"""

from __future__ import annotations

from collections.abc import Iterable

from conveyor_sidecar.core.lanes.ack_tracking import PendingAck


class EmittedWatermark:
    """Of one instance.

    Attributes:
        until_us: Windows that end until then have ended in the whole pipeline, in microseconds of
            Unix time; None: not known.
    """

    def __init__(self) -> None:
        self.until_us: int | None = None
        self._answered_us: int | None = None
        self._waits = False

    @property
    def is_reported(self) -> bool:
        """Whether the service has said that it has windows; 0 says only that."""
        return self._answered_us is not None

    def answered(self, until_us: int | None) -> None:
        """The service has given out all until then; None: it does not say."""
        if until_us is not None and (self._answered_us is None or until_us > self._answered_us):
            self._answered_us = until_us

    def look(self, under_way: Iterable[PendingAck]) -> None:
        """Have its last word count when all has ended that is under way."""
        if self._waits or self._answered_us == self.until_us:
            return
        self._waits = True
        word = _Report(self, self._answered_us)
        for ack in under_way:
            word.wait_for(ack)
        word.release()

    def reached(self, until_us: int | None) -> None:
        """What was under way has ended."""
        self.until_us, self._waits = until_us, False


class _Report(PendingAck):
    """What a service has said, until it is true for others."""

    __slots__ = ("_given_out", "_until_us")

    def __init__(self, given_out: EmittedWatermark, until_us: int | None) -> None:
        super().__init__()
        self._given_out, self._until_us = given_out, until_us

    def on_end(self) -> None:
        """It is."""
        self._given_out.reached(self._until_us)
