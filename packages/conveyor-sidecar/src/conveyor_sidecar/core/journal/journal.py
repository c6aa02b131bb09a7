"""A bounded in-memory journal of what each stage did with each batch.

An entry refers to the ID columns of a frame, and never to its body. Writing one takes no Python
loop over records; `search.py` does that work when an operator asks. When the journal is full, the
pipeline that takes the most space loses its oldest entries, so a busy pipeline cannot displace a
quiet one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from conveyor_sdk.carrier.columns import is_uniform
from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.carrier.lineage import Origin
from conveyor_sidecar.core.source.batches import Cut
from conveyor_sidecar.core.table import Pipeline

Ids = tuple[int, int, tuple[Origin, ...], bytes, bytes | range, bytes, bytes]
"""Its size in memory, and a frame's count, origins, origin indexes, offsets, paths and rows.

If all paths are equal, only one may be stored. Plain tuples are used because they are fastest.
"""
Routing = tuple[Ids, Sequence[tuple[str, Ids]]]
"""The records that were offered to the edges, and those that each consumer's edge selected."""
Span = tuple[int, int, Cut | None]
"""The first and end offset that a source batch accounts for, including gaps, and its cut."""
Entry = tuple[
    int, "StageNames", int, str, Ids, Collection[int], Ids | None, Routing | None, Span | str | None
]
"""Its size in memory, its stage, and the arguments of `StageJournal.add`."""

_ENTRY_BYTES, _IDS_BYTES, _PLACE_BYTES = 200, 250, 100
_EVICTED_SHARE = 256
"""Eviction frees this fraction of the limit at once, so that it rarely compares the pipelines."""


def ids_of(frame: Frame, shared: bytes | None = None, ascends: bool = False) -> Ids:
    """Return the IDs of a frame's records.

    Args:
        frame: The records.
        shared: An offsets column whose size has already been counted.
        ascends: Whether the offsets are known to ascend, so that consecutive ones can be stored as
            a range. Checking that for every frame would double the journal's CPU time.
    """
    count, origins, indexes = frame.count, frame.origins, frame.origin_indexes_column
    column, paths, rows = frame.offsets_column, frame.paths_column, frame.rows_column
    if count == 1:
        return _IDS_BYTES, 1, origins, indexes, column, paths, rows
    if paths and is_uniform(paths):
        paths = paths[:8]
    size = _IDS_BYTES + 8 * len(origins) + len(indexes) + len(paths) + len(rows)
    if ascends:
        first, last = int.from_bytes(column[:8], "little"), int.from_bytes(column[-8:], "little")
        if last - first == count - 1:
            return size, count, origins, indexes, range(first, last + 1), paths, rows
    size += 0 if column is shared else len(column)
    return size, count, origins, indexes, column, paths, rows


class StageNames(NamedTuple):
    """The names in record IDs of a stage and, by their IDs, of its consumers."""

    stage: str
    consumers: Mapping[str, str]


class _Entries:
    """The entries of one incarnation of a pipeline, oldest first."""

    __slots__ = ("entries", "size")

    def __init__(self) -> None:
        self.entries: deque[Entry] = deque()
        self.size = 0


class Journal:
    """The entries of all pipelines, which outlive their instances.

    Attributes:
        room: The estimated number of bytes that are left.
    """

    def __init__(self, bytes_max: int) -> None:
        self.room = self._bytes_max = bytes_max
        self.pipelines: dict[tuple[str, int], _Entries] = {}

    def entries(self, pipeline: str, incarnation: int) -> list[Entry]:
        """Return a copy of a pipeline's entries, which another thread may read."""
        found = self.pipelines.get((pipeline, incarnation))
        return [] if found is None else list(found.entries)

    def evict(self) -> None:
        """Make room for more entries."""
        wanted = self._bytes_max // _EVICTED_SHARE
        while self.room < wanted:
            key, largest = max(self.pipelines.items(), key=lambda item: item[1].size)
            entries, room = largest.entries, self.room
            while entries and room < wanted:
                room += entries.popleft()[0]
            largest.size -= room - self.room
            self.room = room
            if not entries:
                del self.pipelines[key]


class StageJournal:
    """Writes the entries of one instance.

    Attributes:
        key: The pipeline's name and incarnation.
        names: The names under which the entries are reported.
    """

    __slots__ = ("_journal", "key", "names")

    def __init__(self, journal: Journal, pipeline: Pipeline, stage: str) -> None:
        def name(one: str) -> str:
            return pipeline.stages[one].identity or one

        consumers = {edge.consumer: name(edge.consumer) for edge in pipeline.edges_from(stage)}
        self.key = pipeline.name, pipeline.incarnation
        self.names = StageNames(name(stage), consumers)
        self._journal = journal

    def add(
        self,
        now_ms: int,
        kind: str,
        frame: Frame,
        *,
        without: Collection[int] = (),
        outputs: Frame | None = None,
        routing: Routing | None = None,
        about: Span | str | None = None,
    ) -> None:
        """Record what has happened to a frame.

        Args:
            now_ms: The engine's time.
            kind: `read`, `written`, `dropped` or `dead-lettered`. For a transform, the outcome of
                an input without outputs: `filtered`, or `consumed` if the stage keeps state.
            frame: The records.
            without: The indexes of the records to which it has not happened.
            outputs: A transform's outputs.
            routing: Where the outputs or a source's records went. None means on every edge.
            about: The span of a source's batch, or the consumer of the edge that the records were
                removed from.
        """
        ids, made = ids_of(frame, ascends=kind == "read"), None
        size = _ENTRY_BYTES + ids[0]
        if outputs is not None:
            made = ids_of(outputs, frame.offsets_column)
            size += made[0]
        if without:
            size += _PLACE_BYTES * len(without)
        if routing is not None:
            offered, parts = routing
            size += offered[0] + _PLACE_BYTES * (1 + len(parts))
            for _, part in parts:
                size += 0 if part is offered else part[0]
        journal = self._journal
        own = journal.pipelines.get(self.key)
        if own is None:
            own = journal.pipelines[self.key] = _Entries()
        own.entries.append((size, self.names, now_ms, kind, ids, without, made, routing, about))
        own.size += size
        journal.room -= size
        if journal.room < 0:
            journal.evict()
