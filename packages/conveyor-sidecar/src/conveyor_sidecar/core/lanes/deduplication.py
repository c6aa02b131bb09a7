"""A sink's deduplication state: exact record IDs above a stable mark (R4 and R5).

Records reach a sink more than once after upstream failures, when they are reframed for another lane
or a transform is called again. A sink therefore tracks the ID (origin, offset, path) of every
record that it accepted, and the frame that first carried it. If the original of a duplicate has
ended, the duplicate is acknowledged immediately. If the original is still open, the duplicate's
frame is not acknowledged before the original's. Writing it again and acknowledging it early would
both be wrong. Tracking only the highest offset would not work, because a late record from a dead
lane would look like a duplicate.

The source bounds this state: all records below an origin's stable mark are acknowledged, count as
seen, and are no longer tracked. When a partition changes owner, only the new owner's records count.
The old owner's are *superseded*: its commits are rejected, and the new owner rereads everything
uncommitted under new IDs. Origins with stable offsets have no term, so their records keep their IDs
across owners.

Consecutive records usually arrive together and are stored as runs of offsets, so a frame costs
about as much as one record.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from dataclasses import dataclass, field
from itertools import islice

from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.carrier.lineage import Origin
from conveyor_sidecar.core.lanes.ack_tracking import PendingAck
from conveyor_sidecar.core.lanes.record_index import index_of

REPLAYS_MAX = 256
"""The number of replays that are tracked; beyond it the oldest is dropped."""

_LaneSlot = tuple[str, str, int]


@dataclass(slots=True)
class Sighting:
    """The result of checking a frame for duplicates.

    Attributes:
        fresh: The indexes of the new records, or None if all are new.
        waits_on: The open frames that first carried some of the duplicates.
        duplicates: The number of records seen before.
        superseded: The number of records from a previous owner.
    """

    fresh: list[int] | None = None
    waits_on: dict[PendingAck, None] = field(default_factory=dict)
    duplicates: int = 0
    superseded: int = 0


class _Runs:
    """The offsets of one path as sorted runs, each with the frame that carried it."""

    __slots__ = ("acks", "ends", "starts")

    def __init__(self) -> None:
        self.starts: list[int] = []
        self.ends: list[int] = []
        self.acks: list[PendingAck] = []

    def find(self, offset: int) -> PendingAck | None:
        """Return the frame that carried an offset, or None if it was never seen."""
        place = bisect_right(self.starts, offset) - 1
        return self.acks[place] if place >= 0 and offset < self.ends[place] else None

    def add(self, starts: list[int], ends: list[int], ack: PendingAck) -> int:
        """Add sorted runs and return their number.

        If their span overlaps a known run, nothing is added and 0 is returned.
        """
        place = bisect_right(self.starts, ends[-1] - 1)
        if place and self.ends[place - 1] > starts[0]:
            return 0
        self.starts[place:place] = starts
        self.ends[place:place] = ends
        self.acks[place:place] = [ack] * len(starts)
        return len(starts)

    def remove(self, offset: int) -> None:
        """Remove one offset."""
        place = bisect_right(self.starts, offset) - 1
        if place < 0 or offset >= self.ends[place]:
            return
        start, end, ack = self.starts[place], self.ends[place], self.acks[place]
        rest = [run for run in ((start, offset), (offset + 1, end)) if run[0] < run[1]]
        self.starts[place : place + 1] = [first for first, _ in rest]
        self.ends[place : place + 1] = [last for _, last in rest]
        self.acks[place : place + 1] = [ack] * len(rest)

    def forget(self, below: int) -> None:
        """Remove the offsets below a mark."""
        gone = bisect_right(self.ends, below)
        del self.starts[:gone], self.ends[:gone], self.acks[:gone]
        if self.starts:
            self.starts[0] = max(self.starts[0], below)


class _OriginMemory:
    """The offsets seen above an origin's stable mark, by path."""

    __slots__ = ("added", "kept", "paths", "stable")

    def __init__(self) -> None:
        self.stable = 0
        self.paths: defaultdict[int, _Runs] = defaultdict(_Runs)
        self.kept = 0
        """The number of runs left by the last pruning."""
        self.added = 0
        """The number of runs added since then."""

    def __len__(self) -> int:
        return sum([sum(runs.ends) - sum(runs.starts) for runs in self.paths.values()])

    def prune(self) -> None:
        """Drop the runs below the mark, once enough were added to justify a full pass."""
        if self.added <= self.kept:
            return
        for path, runs in list(self.paths.items()):
            runs.forget(self.stable)
            if not runs.starts:
                del self.paths[path]
        self.kept, self.added = sum([len(runs.starts) for runs in self.paths.values()]), 0


class SeenRecords:
    """The deduplication state of one sink instance."""

    def __init__(self) -> None:
        self._origins: dict[Origin, _OriginMemory] = {}
        self._terms: dict[_LaneSlot, Origin] = {}

    def __len__(self) -> int:
        return sum([len(memory) for memory in self._origins.values()])

    def raise_stable(self, origin: Origin, below: int) -> None:
        """Note that all records of `origin` below `below` are acknowledged."""
        memory = self._memory(origin)
        if memory is not None and below > memory.stable:
            memory.stable = below
            memory.prune()

    def see(self, frame: Frame, ack: PendingAck) -> Sighting:
        """Record a frame's record IDs under `ack`, and report which of them are new."""
        index, place = index_of(frame), 0
        for origin, count, starts, ends in index.stretches():
            memory = self._memory(origin)
            if memory is None or not starts or starts[0] < memory.stable:
                break
            if not (added := memory.paths[index.path].add(starts, ends, ack)):
                break
            memory.added += added
            place += count
        return Sighting() if place == frame.count else self._see_each(frame, ack, place)

    def lacks(self, frame: Frame) -> bool:
        """Return whether a frame's only record is newer than all of its origin and path."""
        memory = self._origins.get(frame.origins[0]) if len(frame.origins) == 1 else None
        if memory is None or frame.count != 1:
            return False
        offset = int.from_bytes(frame.offsets_column, "little")
        runs = memory.paths.get(int.from_bytes(frame.paths_column, "little"))
        return offset >= memory.stable and (not runs or not runs.ends or offset >= runs.ends[-1])

    def forget(self, frame: Frame) -> None:
        """Untrack records returned to their producer, so that a redelivery counts as new."""
        columns = zip(frame.origin_indexes, frame.offsets, frame.paths, strict=True)
        for index, offset, path in columns:
            memory = self._origins.get(frame.origins[index])
            if memory is not None and path in memory.paths:
                memory.paths[path].remove(offset)

    def _see_each(self, frame: Frame, ack: PendingAck, begin: int) -> Sighting:
        """Check the records from index `begin` on individually; earlier ones are new."""
        memories = [self._memory(origin) for origin in frame.origins]
        sighting = Sighting()
        fresh = list(range(begin))
        ended: dict[PendingAck, None] = {}
        forgotten = False
        columns = zip(frame.origin_indexes, frame.offsets, frame.paths, strict=True)
        rows = frame.table_rows
        for place, (index, offset, path) in islice(enumerate(columns), begin, None):
            memory = memories[index]
            if memory is None:
                sighting.superseded += rows[place] or 1
                forgotten = True
                continue
            if offset < memory.stable:
                sighting.duplicates += rows[place] or 1
                forgotten = True
                continue
            runs = memory.paths[path]
            first = runs.find(offset)
            if first is None:
                memory.added += runs.add([offset], [offset + 1], ack)
                fresh.append(place)
                continue
            sighting.duplicates += rows[place] or 1
            if first is not ack:
                (ended if first.ended else sighting.waits_on)[first] = None
        for first in ended:
            ack.share_outcome(first)
        if forgotten:
            ack.report(unknown=True)
        if len(fresh) != frame.count:
            sighting.fresh = fresh
        return sighting

    def _memory(self, origin: Origin) -> _OriginMemory | None:
        """Return an origin's state, or None if its partition has a newer owner."""
        memory = self._origins.get(origin)
        if memory is not None:
            return memory
        place = (origin.stage, origin.partition, origin.replay_id)
        known = self._terms.get(place)
        if known is not None:
            if origin.term < known.term:
                return None
            self._origins.pop(known, None)
        self._terms[place] = origin
        memory = self._origins[origin] = _OriginMemory()
        if origin.replay_id:
            replays = [(known, place) for place, known in self._terms.items() if known.replay_id]
            for oldest, place in replays[:-REPLAYS_MAX]:
                del self._origins[oldest], self._terms[place]
        return memory
