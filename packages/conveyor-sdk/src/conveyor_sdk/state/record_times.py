"""Finds the event time of the handler's current record when `State` needs it."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from conveyor_sdk.wire import record_pb2


class RecordTimes:
    """The event times of one call's records, parsed on demand.

    Args:
        others: The serialized metadata of the records, or an empty list if there is none.
        place: Returns the index of the handler's current record, or None in a batch handler.
    """

    def __init__(self, others: Sequence[bytes], place: Callable[[], int | None]) -> None:
        self._others = others
        self.place = place
        self._known: dict[int | None, int | None] = {}

    @property
    def is_of_one(self) -> bool:
        """Whether the handler is processing a single record."""
        return self.place() is not None

    def moment(self) -> int | None:
        """Return the current record's event time, or the batch's latest. None if there is none."""
        place = self.place()
        if place not in self._known:
            others = self._others if place is None else self._others[place : place + 1]
            records = map(record_pb2.Record.FromString, others)
            times = [one.event_time for one in records if one.HasField("event_time")]
            moments = [time.seconds * 1_000_000 + time.nanos // 1_000 for time in times]
            self._known[place] = max(moments, default=None)
        return self._known[place]


NO_RECORD = RecordTimes((), lambda: None)
"""For the `at_end` and `at_tick` functions, which have no record."""
