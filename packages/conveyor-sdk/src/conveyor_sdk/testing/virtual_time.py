"""The virtual time of a test run, driven by event times instead of the wall clock."""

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
"""The stage name of ticks, which no source can have."""
_MILLISECONDS_BEFORE_1970 = 2**46
"""Exceeds the milliseconds between the years 1 and 1970, so that no offset is negative."""


class VirtualTime:
    """The pipeline's watermark and its clock, in microseconds of Unix time.

    Attributes:
        watermark: The watermark, or None until it is known.
    """

    def __init__(self, readers: Sequence[SourceReader], scenario: Scenario) -> None:
        self.watermark: int | None = None
        self._readers = readers
        self._scenario = scenario
        self._began: int | None = None
        """The arrival time of the first record, if there is a clock."""
        self._ticked: int | None = None

    def advance(self) -> None:
        """Advance the watermark to that of the slowest source."""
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
        """Return the time of the next tick, or None if there is none.

        Args:
            next_arrival: The arrival time of the next record, or None if no more will arrive.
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
        """Record that a tick was acknowledged."""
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
    """Return the frame that a `clock` would produce for this time."""
    record = record_pb2.Record(payload=encode(time_of(moment)), type=TICK)
    record.event_time.FromMicroseconds(moment)
    body = record_field(record.SerializeToString())
    offset = moment // 1000 + _MILLISECONDS_BEFORE_1970
    return from_records(body, write_u32([len(body)]), Origin(PIPELINE, CLOCK, "0"), [offset])
