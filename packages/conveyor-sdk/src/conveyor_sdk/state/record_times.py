"""Finds the event time of the handler's current record when `State` needs it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import UTC, datetime

from conveyor_sdk.carrier import native
from conveyor_sdk.state.window_kinds import moment_of
from conveyor_sdk.wire import record_pb2

_EARLIEST = moment_of(datetime.min.replace(tzinfo=UTC))
_LATEST = moment_of(datetime.max.replace(tzinfo=UTC))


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

    def plain_moment(self) -> int | None:
        """Return the event time of a single record if it is a valid `datetime`, or else None."""
        place = self.place()
        if place is None or not self._others:
            return None
        if native.COMPILED:
            return native.record_fields.moment(self._others[place])
        moment = self.moment()
        return moment if moment is not None and is_time(moment) else None

    def moment(self) -> int | None:
        """Return the current record's event time, or the batch's latest. None if there is none."""
        place = self.place()
        if place not in self._known:
            others = self._others if place is None else self._others[place : place + 1]
            moments = [one for one in map(_moment_in, others) if one is not None]
            self._known[place] = max(moments, default=None)
        return self._known[place]


def is_time(moment: int) -> bool:
    """Return whether a `datetime` can represent these microseconds of Unix time."""
    return _EARLIEST <= moment <= _LATEST


def _moment_in(fields: bytes) -> int | None:
    if native.COMPILED and (moment := native.record_fields.moment(fields)) is not None:
        return moment
    record = record_pb2.Record.FromString(fields)
    if not record.HasField("event_time"):
        return None
    time = record.event_time
    return time.seconds * 1_000_000 + time.nanos // 1_000


NO_RECORD = RecordTimes((), lambda: None)
"""For the `at_end` and `at_tick` functions, which have no record."""
