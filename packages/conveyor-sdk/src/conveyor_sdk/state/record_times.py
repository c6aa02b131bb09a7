"""The event time of what a handler is busy with, which its `State` finds out when it is needed."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from conveyor_sdk.wire import record_pb2


class RecordTimes:
    """Those of one call.

    Args:
        others: What its records have beside their payloads; empty if nothing.
        place: Returns that of the record which the handler has; None: it has all, as a batch.
    """

    def __init__(self, others: Sequence[bytes], place: Callable[[], int | None]) -> None:
        self._others = others
        self.place = place
        self._known: dict[int | None, int | None] = {}

    @property
    def is_of_one(self) -> bool:
        """Whether the handler has one record, and neither a batch nor none."""
        return self.place() is not None

    def moment(self) -> int | None:
        """Return the event time of that record, or the latest of the batch; None: there is none."""
        place = self.place()
        if place not in self._known:
            others = self._others if place is None else self._others[place : place + 1]
            records = map(record_pb2.Record.FromString, others)
            times = [one.event_time for one in records if one.HasField("event_time")]
            moments = [time.seconds * 1_000_000 + time.nanos // 1_000 for time in times]
            self._known[place] = max(moments, default=None)
        return self._known[place]


NO_RECORD = RecordTimes((), lambda: None)
"""As in the functions of `at_end` and `at_tick`."""
