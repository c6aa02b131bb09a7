"""Which records a frame has, kept without the records."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby
from typing import NamedTuple

from conveyor_sdk.carrier.columns import is_uniform, neighbour_runs
from conveyor_sdk.carrier.frame import Frame, read_u32, read_u64
from conveyor_sdk.carrier.lineage import Origin

_WORTH_RECORDS = 4
"""A run or a stretch costs about as much as so many records one by one."""

SourceRecord = tuple[Origin, int]
"""A record as its source emitted it: origin and offset. It also stands for all its outputs."""


class NeighbourRun(NamedTuple):
    """Records of one origin and path whose offsets follow each other.

    Attributes:
        origin: Of all of them.
        path: Likewise.
        start: The first offset.
        end: One after the last.
    """

    origin: Origin
    path: int
    start: int
    end: int

    @property
    def offsets(self) -> range:
        """One for each record."""
        return range(self.start, self.end)


class Stretch(NamedTuple):
    """Records of one origin that stand side by side in a frame, as frames were merged into it.

    Attributes:
        origin: Of all of them.
        records: How many they are.
        starts: Their offsets as `neighbour_runs` has them; none if they do not ascend.
        ends: Likewise.
    """

    origin: Origin
    records: int
    starts: list[int]
    ends: list[int]


class RecordIndex(NamedTuple):
    """Which records a frame has, without the records: its columns, see `Frame`."""

    records: int
    origins: tuple[Origin, ...]
    origin_indexes: bytes
    offsets: bytes
    paths: bytes

    @property
    def path(self) -> int:
        """Of the first record."""
        return int.from_bytes(self.paths[:8], "little")

    def stretches(self) -> list[Stretch]:
        """Return the records as few stretches of one path; nothing if they are mixed more."""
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
        """Return the records as few runs, in their order; nothing if they are mixed more."""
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
        """For each record the place of its origin, its offset and its path."""
        count = self.records
        return zip(
            read_u32(self.origin_indexes or bytes(4 * count)),
            read_u64(self.offsets or bytes(8 * count)),
            read_u64(self.paths or bytes(8 * count)),
            strict=True,
        )


def index_of(frame: Frame) -> RecordIndex:
    """The index of a frame; the body is not kept with it."""
    return RecordIndex(
        frame.count,
        frame.origins,
        frame.origin_indexes_column,
        frame.offsets_column,
        frame.paths_column,
    )
