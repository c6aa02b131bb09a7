"""Partial acknowledgements, for records that end before the rest of their frame.

Acknowledgements are tracked per frame (`ack_tracking`). If a frame is split over several calls, or
some of its records are retried, the others end long before the frame does. If the whole frame were
then rerouted because its consumer stops or is replaced, those records would be processed twice.

A consumer therefore also reports the indexes of the ended records in an open frame, and the
producer omits them when it reroutes the rest. A sink's records end with their call. A transform's
records end when all the outputs of their call have ended, which a `Portion` waits for. None of this
applies when frames and calls end as a whole.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence, Set

from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.carrier.lineage import Origin
from conveyor_sidecar.core.lanes.ack_tracking import PendingAck, TrackedFrame
from conveyor_sidecar.core.lanes.record_index import (
    NeighbourRun,
    RecordIndex,
    SourceRecord,
    index_of,
)

Ranges = list[tuple[int, int]]
"""Ascending numbers as inclusive (first, last) ranges."""


class AckedRecords:
    """The IDs of the records of one frame that have ended before the frame.

    Consecutive records usually end together, so they are stored as runs while that is possible.
    """

    def __init__(self) -> None:
        self._known: defaultdict[Origin, set[tuple[int, int]]] = defaultdict(set)
        self._runs: list[NeighbourRun] = []

    def add(self, index: RecordIndex, open_places: Collection[int]) -> None:
        """Add the records of `index`, except those at `open_places`."""
        if not (open_places or self._known) and (runs := index.runs()):
            self._runs += runs
            return
        self._open_runs()
        known = [self._known[origin] for origin in index.origins]
        for place, (origin, offset, path) in enumerate(index.rows()):
            if place not in open_places:
                known[origin].add((offset, path))

    def ranges_in(self, index: RecordIndex) -> Ranges:
        """Return their indexes in a frame, as ranges."""
        parts = [] if self._known else index.runs()
        if not parts:
            return ranges_of(self.places_in(index))
        self._join_runs()
        ranges: Ranges = []
        place = 0
        for part in parts:
            for run in self._runs_near(part):
                first = place + max(run.start, part.start) - part.start
                last = place + min(run.end, part.end) - part.start - 1
                if first > last:
                    continue
                if ranges and ranges[-1][1] == first - 1:
                    first = ranges.pop()[0]
                ranges.append((first, last))
            place += part.end - part.start
        return ranges

    def places_in(self, index: RecordIndex) -> list[int]:
        """Return their indexes in a frame."""
        self._open_runs()
        nothing: set[tuple[int, int]] = set()
        known = [self._known.get(origin, nothing) for origin in index.origins]
        rows = enumerate(index.rows())
        return [place for place, (origin, *record) in rows if tuple(record) in known[origin]]

    def _runs_near(self, part: NeighbourRun) -> list[NeighbourRun]:
        """Return the joined runs that start within `part`, and the last one before it."""
        kind = part.origin, part.path
        first = bisect_left(self._runs, (*kind, part.start))
        end = bisect_left(self._runs, (*kind, part.end), first)
        if first and self._runs[first - 1][:2] == kind:
            first -= 1
        return self._runs[first:end]

    def _join_runs(self) -> None:
        """Sort the runs and merge adjacent ones, so that single records form few runs."""
        joined: list[NeighbourRun] = []
        for run in sorted(self._runs):
            last = joined[-1] if joined else None
            if last is not None and run[:2] == last[:2] and run.start <= last.end:
                joined[-1] = last._replace(end=max(last.end, run.end))
            else:
                joined.append(run)
        self._runs = joined

    def _open_runs(self) -> None:
        """Expand the runs into individual record IDs."""
        for run in self._runs:
            self._known[run.origin].update([(offset, run.path) for offset in run.offsets])
        self._runs.clear()


class Portion(PendingAck):
    """The records of a call, which end separately from the rest of their frames.

    Args:
        tracked: The call's tracked frame.
        frame: Some or all of its records.
        open_places: The indexes in `frame` that do not end with the others.
    """

    __slots__ = ("_index", "_open_places", "_whole")

    def __init__(
        self, tracked: TrackedFrame, frame: Frame, open_places: Collection[int] = ()
    ) -> None:
        super().__init__()
        self._whole = tracked.acks
        self._index = index_of(frame)
        self._open_places = open_places
        for ack in self._whole:
            ack.hold()

    @property
    def unwanted(self) -> bool:
        """Whether none of the frames is awaited any more."""
        return all(ack.unwanted for ack in self._whole)

    @property
    def over(self) -> bool:
        """Whether the whole frames have ended too."""
        return all(ack.over for ack in self._whole)

    def report(
        self, dead_letters: Set[SourceRecord] = frozenset(), *, unknown: bool = False
    ) -> None:
        """Pass the report on to the frames."""
        for ack in self._whole:
            ack.report(dead_letters, unknown=unknown)

    def on_end(self) -> None:
        """Report the ended records to the frames that stay open, and release all frames."""
        for ack in self._whole:
            if ack.pending > 1:
                ack.part_ended(self._index, self._open_places)
            ack.release()


def apart(tracked: TrackedFrame, frame: Frame, open_places: Collection[int] = ()) -> TrackedFrame:
    """Track `frame`, a part of `tracked`, so that it is acknowledged separately."""
    made = TrackedFrame(frame, (Portion(tracked, frame, open_places),), tracked.attempt)
    made.since_ms = tracked.since_ms
    return made


def ranges_of(numbers: Iterable[int]) -> Ranges:
    """Return ascending numbers as ranges."""
    ranges: Ranges = []
    for number in numbers:
        if ranges and ranges[-1][1] == number - 1:
            ranges[-1] = (ranges[-1][0], number)
        else:
            ranges.append((number, number))
    return ranges


def still_open(
    tracked_frames: Iterable[TrackedFrame], ended: Mapping[int, Ranges]
) -> Iterator[tuple[TrackedFrame, Sequence[int]]]:
    """Determine which records of a lane's frames must be rerouted.

    On an ordered edge, an acknowledged record is resent if an earlier record of its turn is, so
    that the newest record is applied last.

    Args:
        tracked_frames: The frames, in order.
        ended: The indexes of acknowledged records, by sequence.

    Yields:
        Each tracked frame with the indexes of the records to resend.
    """
    before: set[int] = set()
    for tracked in tracked_frames:
        frame = tracked.frame
        over = set(range(frame.count)) if tracked.ended else set()
        for first, last in ended.get(frame.sequence, ()):
            over.update(range(first, last + 1))
        turns = frame.key_hashes
        if turns is None:
            yield tracked, [place for place in range(frame.count) if place not in over]
            continue
        places = []
        for place, turn in enumerate(turns):
            if place not in over or turn in before:
                before.add(turn)
                places.append(place)
        yield tracked, places
