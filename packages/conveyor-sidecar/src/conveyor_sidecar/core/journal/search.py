"""Finds one source record, and the records derived from it, in a snapshot of the journal."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from conveyor_sdk.carrier.columns import read_u32, read_u64
from conveyor_sdk.carrier.lineage import Origin, mix
from conveyor_sdk.carrier.table_paths import table_path
from conveyor_sidecar.core.journal.journal import Entry, Ids, Routing, StageNames
from conveyor_sidecar.core.redrive_ids import unwrapped
from conveyor_sidecar.core.source.batches import Cut
from conveyor_sidecar.core.stage.bad_rows import ROWS_PARTITION


class Query(NamedTuple):
    """A source record, in any term. A table in key buckets has several offsets."""

    pipeline: str
    incarnation: int
    source: str
    partition: str
    offsets: Sequence[int]

    def covers(self, source: str, partition: str) -> bool:
        """Return whether this is the partition, or that of the rows separated from its tables."""
        partitions = self.partition, self.partition + ROWS_PARTITION
        return source == self.source and partition in partitions


class Step(NamedTuple):
    """See the `TraceStep` message. `records` maps paths to rows, which are 0 except for tables."""

    kind: str
    stage: str
    producer: str
    origin: Origin
    offset: int
    records: Mapping[int, int]
    at_ms: int | None


class SpanningBatch(NamedTuple):
    """See the `TracedBatch` message."""

    term: int
    previous: int | None
    next: int | None
    cut: Cut | None
    offsets: Sequence[int]


class ReaderPosition(NamedTuple):
    """See the `TracedReader` message."""

    assignment_term: int
    term: int
    low_offset: int
    next_offset: int
    stable_offsets: bool


_Found = dict[tuple[Origin, int], dict[int, int]]
"""`Step.records` by origin and offset."""


@dataclass(slots=True)
class Snapshot:
    """What an engine knew about a pipeline at one moment. It shares no mutable state with it.

    Attributes:
        query: The record to find.
        entries: The journal's entries.
        held: The frames in flight: their stage, their state, and the consumer if on an edge.
        reader: The position of the partition, if the engine reads it.
    """

    query: Query
    entries: Sequence[Entry] = ()
    held: list[tuple[StageNames, str, str, Ids]] = field(default_factory=list)
    reader: ReaderPosition | None = None

    def batches(self) -> Iterator[SpanningBatch]:
        """Yield the source batches that account for the query's first offset."""
        offset = self.query.offsets[0]
        for _, _, _, _, ids, _, _, _, span in self.entries:
            if not (isinstance(span, tuple) and span[0] <= offset < span[1]):
                continue
            origin, column, cut = ids[2][0], ids[4], span[2]
            if self.query.covers(origin.stage, origin.partition):
                offsets = read_u64(column) if isinstance(column, bytes) else column
                known = offsets if cut is None else [cut.first, *offsets]
                below, above = bisect_right(known, offset), bisect_left(known, offset)
                yield SpanningBatch(
                    origin.term,
                    known[below - 1] if below else None,
                    known[above] if above < len(known) else None,
                    cut if cut is not None and cut.rows > 1 and cut.first <= offset else None,
                    offsets,
                )

    def steps(self) -> Iterator[Step]:
        """Yield where the record is now, and what has happened to it."""
        for names, kind, consumer, ids in self.held:
            yield from _steps(kind, names, consumer, self._find(ids), None)
        for _, names, at_ms, kind, ids, without, outputs, routing, about in self.entries:
            if not (found := self._find(ids, without)):
                continue
            if outputs is None:
                yield from _steps(
                    kind, names, about if isinstance(about, str) else "", found, at_ms
                )
            else:
                inputs, found = found, self._find(outputs)
                for outcome, records in _outcomes(kind, names.stage, inputs, found).items():
                    yield from _steps(outcome, names, "", records, at_ms)
            if outputs is not None or kind == "read":
                yield from self._routed(names, found, routing, at_ms)

    def _routed(
        self, names: StageNames, emitted: _Found, routing: Routing | None, at_ms: int
    ) -> Iterator[Step]:
        if routing is None:
            for consumer in names.consumers:
                yield from _steps("sent", names, consumer, emitted, at_ms)
            return
        offered, parts = self._find(routing[0]), dict(routing[1])
        yield from _steps("unsendable", names, "", _minus(emitted, offered), at_ms)
        for consumer in names.consumers:
            sent = self._find(parts[consumer]) if consumer in parts else {}
            yield from _steps("sent", names, consumer, sent, at_ms)
            yield from _steps("not-selected", names, consumer, _minus(offered, sent), at_ms)

    def _find(self, ids: Ids, without: Collection[int] = ()) -> _Found:
        _, count, origins, indexes, offsets, paths, rows = ids
        found: _Found = {}
        for offset in self.query.offsets:
            for place in _places(offsets or bytes(8 * count), offset):
                origin = origins[read_u32(indexes)[place] if indexes else 0]
                source = unwrapped(origin)
                if place not in without and self.query.covers(source.stage, source.partition):
                    path = read_u64(paths)[place if len(paths) > 8 else 0] if paths else 0
                    records = found.setdefault((origin, offset), {})
                    records[path] = read_u32(rows)[place] if rows else 0
        return found


def _places(offsets: bytes | range, offset: int) -> Iterator[int]:
    if isinstance(offsets, range):
        if offset in offsets:
            yield offset - offsets.start
        return
    wanted, at = offset.to_bytes(8, "little"), 0
    while (at := offsets.find(wanted, at)) >= 0:
        if at % 8 == 0:
            yield at // 8
        at += 8 - at % 8


def _outcomes(no_output: str, stage: str, inputs: _Found, outputs: _Found) -> dict[str, _Found]:
    """Classify a transform's inputs. One has outputs if the path of its first output exists."""
    outcomes: defaultdict[str, _Found] = defaultdict(lambda: defaultdict(dict))
    for key, records in inputs.items():
        made = outputs.get(key, {})
        is_reshaped = any(records.values()) and _rows(made) != _rows(records)
        for path, rows in records.items():
            has_output = mix(path, stage, 0) in made or any(
                table_path(path, stage, 0, by_key=by_key) in made for by_key in (False, True)
            )
            outcome = no_output if not has_output else "reshaped" if is_reshaped else "processed"
            outcomes[outcome][key][path] = rows
    return outcomes


def _rows(records: Mapping[int, int]) -> int:
    return sum([rows or 1 for rows in records.values()])


def _minus(found: _Found, others: _Found) -> _Found:
    return {
        key: {path: rows for path, rows in records.items() if path not in others.get(key, ())}
        for key, records in found.items()
    }


def _steps(
    kind: str, names: StageNames, consumer: str, found: _Found, at_ms: int | None
) -> Iterator[Step]:
    stage, producer = (names.consumers[consumer], names.stage) if consumer else (names.stage, "")
    for (origin, offset), records in found.items():
        if records:
            yield Step(kind, stage, producer, origin, offset, records, at_ms)
