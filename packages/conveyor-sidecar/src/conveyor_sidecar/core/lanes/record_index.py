"""The record IDs of a frame, kept without its body."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby
from typing import NamedTuple

from conveyor_sdk.carrier.columns import is_uniform, neighbour_runs
from conveyor_sdk.carrier.frame import Frame, read_u32, read_u64
from conveyor_sdk.carrier.lineage import Origin

_WORTH_RECORDS = 4
"""A run or a stretch costs about as much as this many individual records."""

SourceRecord = tuple[Origin, int]
"""A source record, as (origin, offset). It also identifies all records derived from it."""


class NeighbourRun(NamedTuple):
    """Records of one origin and path with consecutive offsets.

    Attributes:
        origin: Their origin.
        path: Their path.
        start: The first offset.
        end: The offset after the last.
    """

    origin: Origin
    path: int
    start: int
    end: int

    @property
    def offsets(self) -> range:
        """The records' offsets."""
        return range(self.start, self.end)


class Stretch(NamedTuple):
    """Adjacent records of one origin in a frame, as left by merging frames.

    Attributes:
        origin: Their origin.
        records: Their number.
        starts: The starts of their offset runs (see `neighbour_runs`); empty unless the offsets
            ascend.
        ends: The ends of those runs.
    """

    origin: Origin
    records: int
    starts: list[int]
    ends: list[int]


class RecordIndex(NamedTuple):
    """The ID columns of a frame, without its body; see `Frame`."""

    records: int
    origins: tuple[Origin, ...]
    origin_indexes: bytes
    offsets: bytes
    paths: bytes

    @property
    def path(self) -> int:
        """The first record's path."""
        return int.from_bytes(self.paths[:8], "little")

    def stretches(self) -> list[Stretch]:
        """Return the records as a few stretches of one path, or nothing if too fragmented."""
        if not self.records or not is_uniform(self.paths):
            return []
        offsets = self.offsets or bytes(8 * self.records)
        if len(self.origins) == 1:
            return [Stretch(self.origins[0], self.records, *neighbour_runs(offsets))]
        found: list[Stretch] = []
        at = 0
        for origin, same in groupby(read_u32(self.origin_indexes or bytes(4 * self.records))):
            if len(found) > self.records // _WORTH_RECORDS:
                return []
            count = len(list(same))
            runs = neighbour_runs(offsets[8 * at : 8 * (at + count)])
            found.append(Stretch(self.origins[origin], count, *runs))
            at += count
        return found

    def runs(self) -> list[NeighbourRun]:
        """Return the records as a few runs in frame order, or nothing if too fragmented."""
        stretches, path = self.stretches(), self.path
        counts = [len(one.starts) for one in stretches]
        if not all(counts) or sum(counts) > 1 + self.records // _WORTH_RECORDS:
            return []
        return [
            NeighbourRun(one.origin, path, start, end)
            for one in stretches
            for start, end in zip(one.starts, one.ends, strict=True)
        ]

    def source_records(self) -> set[SourceRecord]:
        """Return the source records that these records are derived from."""
        return {(self.origins[origin], offset) for origin, offset, _ in self.rows()}

    def rows(self) -> Iterator[tuple[int, int, int]]:
        """Yield each record's origin index, offset and path."""
        count = self.records
        return zip(
            read_u32(self.origin_indexes or bytes(4 * count)),
            read_u64(self.offsets or bytes(8 * count)),
            read_u64(self.paths or bytes(8 * count)),
            strict=True,
        )


def index_of(frame: Frame) -> RecordIndex:
    """Return a frame's index, which holds no reference to the body."""
    return RecordIndex(
        frame.count,
        frame.origins,
        frame.origin_indexes_column,
        frame.offsets_column,
        frame.paths_column,
    )
