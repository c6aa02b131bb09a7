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
from conveyor_sdk.testing.topology import Stage
from conveyor_sdk.values.codec import encode
from conveyor_sdk.wire import record_pb2

_MILLISECONDS_BEFORE_1970 = 2**46
"""Exceeds the milliseconds between the years 1 and 1970, so that no offset is negative."""


class VirtualTime:
    """The watermarks and the clock, in microseconds of Unix time.

    Attributes:
        watermarks: For each stage, the watermark of its upstream sources, once that is known.
    """

    def __init__(
        self, stages: Sequence[Stage], readers: Sequence[SourceReader], scenario: Scenario
    ) -> None:
        self.watermarks: dict[Stage, int] = {}
        self._stages = stages
        self._readers = readers
        self._scenario = scenario
        self._began: int | None = None
        """The arrival time of the first record, if there is a clock."""
        self._ticked: int | None = None

    def advance(self) -> None:
        """Advance each stage's watermark to that of its slowest source."""
        for stage in self._stages:
            if (reached := self._reached(stage)) is not None:
                self.watermarks[stage] = max(self.watermarks.get(stage, reached), reached)

    def _reached(self, stage: Stage) -> int | None:
        readers = [one for one in self._readers if one.stage in stage.upstream]
        active = {one.stage: one.reached for one in readers if self._holds(one)}
        active |= {one: self._ticked for one in stage.upstream if one.tick_us}
        times = active or {one.stage: one.reached for one in readers}
        known = [time - one.out_of_order_us for one, time in times.items() if time is not None]
        if not active:
            return max(known, default=None)
        return min(known) if len(known) == len(active) else None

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
        return self._ticked - since < reader.stage.idle_us


def tick_at(moment: int, clock: Stage) -> Frame:
    """Return the frame that a `clock` would produce for this time."""
    record = record_pb2.Record(payload=encode(time_of(moment)), type=TICK)
    record.event_time.FromMicroseconds(moment)
    body = record_field(record.SerializeToString())
    offset = moment // 1000 + _MILLISECONDS_BEFORE_1970
    return from_records(body, write_u32([len(body)]), Origin(PIPELINE, clock.name, "0"), [offset])
