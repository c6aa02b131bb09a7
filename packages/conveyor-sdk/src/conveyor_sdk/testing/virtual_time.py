"""The time of a run: it is what the records say, and nothing waits for it."""

from __future__ import annotations

from collections.abc import Sequence

from conveyor_sdk.carrier import Frame, Origin, from_records
from conveyor_sdk.carrier.columns import write_u32
from conveyor_sdk.carrier.requests import record_field
from conveyor_sdk.clock import TICK
from conveyor_sdk.state.window_kinds import time_of
from conveyor_sdk.testing.results import PIPELINE
from conveyor_sdk.testing.scenario import Scenario
from conveyor_sdk.testing.source_reader import SourceReader
from conveyor_sdk.values.codec import encode
from conveyor_sdk.wire import record_pb2

CLOCK = "conveyor.clock"
"""The stage from which ticks come; no source has that name."""
_MILLISECONDS_BEFORE_1970 = 2**46
"""More than there are since the year 1: no offset is below 0."""


class VirtualTime:
    """The watermark of all sources, and the clock beside them; in microseconds of Unix time.

    Attributes:
        watermark: None while it is not known.
    """

    def __init__(self, readers: Sequence[SourceReader], scenario: Scenario) -> None:
        self.watermark: int | None = None
        self._readers = readers
        self._scenario = scenario
        self._began: int | None = None
        """When the first record arrived, if there is a clock."""
        self._ticked: int | None = None

    def advance(self) -> None:
        """Have the watermark follow the source that is furthest behind."""
        times = [reader.reached for reader in self._readers if self._holds(reader)]
        if self._scenario.tick_us:
            times.append(self._ticked)
        elif not times:  # all are finished
            found = [reader.reached for reader in self._readers if reader.reached is not None]
            times = [max(found, default=None)]
        known = [time for time in times if time is not None]
        if len(known) == len(times):
            reached = min(known) - self._scenario.out_of_order_us
            self.watermark = reached if self.watermark is None else max(self.watermark, reached)

    def next_tick(self, next_arrival: int | None) -> int | None:
        """Return when the clock ticks next; None: it does not.

        Args:
            next_arrival: Of a record; None: none comes any more.
        """
        every = self._scenario.tick_us
        if self._began is None:
            self._began = next_arrival
        if not every or self._began is None:
            return None
        due = self._began - self._began % every if self._ticked is None else self._ticked + every
        if next_arrival is not None:
            return due
        last = max(one.last_arrival for one in self._readers if one.last_arrival is not None)
        return due if due <= last + self._scenario.silence_us else None

    def ticked(self, moment: int) -> None:
        """Take note of a tick that has ended."""
        self._ticked = moment

    def _holds(self, reader: SourceReader) -> bool:
        """Whether the watermark waits for a source: it is neither finished nor idle."""
        if reader.is_finished:
            return False
        since = self._began if reader.last_arrival is None else reader.last_arrival
        if self._ticked is None or since is None:
            return True
        return self._ticked - since < self._scenario.idle_us


def tick_at(moment: int) -> Frame:
    """Return the record that a `clock` makes of a moment."""
    record = record_pb2.Record(payload=encode(time_of(moment)), type=TICK)
    record.event_time.FromMicroseconds(moment)
    body = record_field(record.SerializeToString())
    offset = moment // 1000 + _MILLISECONDS_BEFORE_1970
    return from_records(body, write_u32([len(body)]), Origin(PIPELINE, CLOCK, "0"), [offset])
