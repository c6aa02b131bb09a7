"""What a stage remembers about one source partition after its records are committed.

Records in flight have exact runs, one set for each path (`written_runs`). A commit mark replaces
them with the partition's *cursor*: the source never replays an offset below it, so one row stands
for all paths and all gaps that filters left.

A redrive brings a committed offset back, and the stage must then know whether the record has
had its effect: a replay may have processed it after it was dead-lettered. For *complete* offsets,
whose final delivery produced no dead letter, the answer is yes. For the others the exact runs are
retained. This history grows with the number of dead letters, so it is capped. Forgetting history
can only cause a redrive to be applied again; it never loses a record.

All of it is stored as runs, in ranges that no record ID falls into, so every destination can hold
it and earlier releases ignore it:

    partition + slot 0    the cursor: from the start of the latest complete range to its offset + 1
              + slot 1    from the offset below which history was dropped, as long as its size
              + slot 2    the paths that have runs in flight
              + slot 3    earlier complete ranges
              + slot 4    the paths that have retained runs
    path      + slot 1    the retained runs of that path
    terms                 the terms of the partition that still have a cursor or runs in flight
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import Protocol

from conveyor_sdk.carrier.lineage import Origin, cursor_id, first_id, terms_id
from conveyor_sdk.carrier.progress import CommitMark
from conveyor_sdk.destinations.deduplication.run_editor import RunEditor
from conveyor_sdk.destinations.deduplication.written_runs import (
    REACH,
    Run,
    clipped,
    shifted,
    union,
    without,
)

_SLOT = 1 << 66
"""Slots are far enough apart that a query around one slot never reaches the next."""
_WIDTH = 1 << 64
_OFFSETS = Run(0, REACH)
_RUN_BYTES = 1024
"""For the size of the history, a run counts as much as this many bytes of retained outputs."""
_CURSOR, _SIZE, _PATHS, _COMPLETE, _RETAINED_PATHS = range(5)


class Outputs(Protocol):
    """The outputs that a stage has stored for its records."""

    def retain(self, area: Run, runs: Sequence[Run]) -> int | None:
        """Delete the outputs in a range of IDs, except those of `runs`.

        Returns:
            The bytes that remain, or None if there were too many and all were deleted.
        """
        ...


class PartitionHistory:
    """The stored history of one origin. A record's ID is `first_id` plus its offset."""

    def __init__(self, origin: Origin, runs: RunEditor) -> None:
        self.origin = origin
        self._runs = runs
        self._start = cursor_id(origin)
        self._terms = terms_id(origin)
        self._growth = 0
        self._horizon = 0

    @property
    def head(self) -> list[Run]:
        """The ranges to load before anything else is used."""
        head = Run(self._start, self._slot(_PATHS).next)
        return [head, Run(self._terms, self._terms + _WIDTH)] if self.origin.term else [head]

    @cached_property
    def committed(self) -> int:
        """The offset of the cursor."""
        return self._counter(_CURSOR).next

    @property
    def forgotten_below(self) -> int:
        """The offset below which the history was dropped."""
        return self._counter(_SIZE).first

    @cached_property
    def paths(self) -> list[int]:
        """The paths that have runs in flight."""
        return _members(self._runs, self._slot(_PATHS))

    @property
    def earlier_terms(self) -> list[int]:
        """The earlier terms of the partition that have not been retired."""
        return _members(self._runs, Run(self._terms, self._terms + self.origin.term))

    def incomplete(self, end: int) -> list[Run]:
        """Return the offsets below `end` that have a history and may not be complete."""
        return without([Run(self.forgotten_below, end)], union([self._counter(_CURSOR)]))

    def in_flight(self, paths: Iterable[int]) -> list[Run]:
        """Return the ID ranges that hold the runs in flight of these paths."""
        return [shifted(_OFFSETS, first_id(self.origin, path)) for path in paths]

    def track(self, path: int) -> None:
        """Record that a path has runs in flight."""
        self._runs.add([self._path_member(path)])
        if self.origin.term:
            self._runs.add([_single(self._terms + self.origin.term)])

    def evidence_areas(self, path: int, offset: int) -> list[Run]:
        """Return the ranges to load before `had_effect` and `retain_redriven`."""
        return [
            _single(first_id(self.origin, path) + _SLOT + offset),
            _single(self._slot(_COMPLETE).first + offset),
            _single(self._slot(_RETAINED_PATHS).first + path),
        ]

    def had_effect(self, path: int, offset: int) -> bool:
        """Whether a record is known to have been processed, and not merely acknowledged."""
        first, cursor = first_id(self.origin, path), self._counter(_CURSOR)
        return (
            cursor.first <= offset < cursor.next
            or self._runs.contains(self._slot(_COMPLETE).first + offset)
            or self._runs.contains(first + _SLOT + offset)
            or bool(_exact(self._runs.within(_single(first + offset)), first))
        )

    def retain_redriven(self, path: int, offset: int, output_bytes: int) -> int:
        """Record that a redrive has processed an acknowledged record; return the stored number."""
        number = first_id(self.origin, path) + _SLOT + offset
        self._runs.add([_single(number), _single(self._slot(_RETAINED_PATHS).first + path)])
        self._growth += output_bytes + (0 if self._runs.contains(number - 1) else _RUN_BYTES)
        return number

    def advance(self, mark: CommitMark, outputs: Outputs, written_paths: Iterable[int]) -> None:
        """Move the cursor to a mark. The runs in flight of all `paths` must be loaded.

        Args:
            mark: A commit mark beyond the cursor.
            outputs: The stage's stored outputs.
            written_paths: The paths that get new runs in flight in this transaction.
        """
        cursor, end = self._counter(_CURSOR), mark.committed
        passed = Run(cursor.next, end)
        complete = clipped([Run(*pair) for pair in mark.complete], passed)
        history: list[Run] = []
        busy = set(written_paths)
        for path in self.paths:
            first = first_id(self.origin, path)
            runs, area = self._runs.within(shifted(_OFFSETS, first)), shifted(passed, first)
            retained: list[Run] = []
            if complete != [passed]:
                exact = clipped(_exact(runs, first), area)
                retained = without(exact, [shifted(run, first) for run in complete])
            size = outputs.retain(area, retained)
            if size is None:
                self._horizon = end
            elif runs and runs[0].first < first:  # An `ended` mark has left no exact runs.
                self._horizon = max(self._horizon, min(end, runs[0].next - first))
            if retained and size is not None:
                history += [shifted(run, _SLOT) for run in retained]
                history.append(_single(self._slot(_RETAINED_PATHS).first + path))
                self._growth += size + len(retained) * _RUN_BYTES
            self._runs.remove(Run(first - REACH, first + end))
            if path not in busy and not (runs and runs[-1].next > first + end):
                self._runs.remove(self._path_member(path))
        ranges = union([cursor, *complete])
        latest = ranges.pop() if ranges and ranges[-1].next == end else Run(end, end)
        self._set_counter(_CURSOR, latest)
        history += [shifted(run, self._slot(_COMPLETE).first) for run in ranges]
        self._growth += len(ranges) * _RUN_BYTES
        self._runs.load(history)
        self._runs.add(history)

    def limit(self, outputs: Outputs, runs_max: int) -> None:
        """Store the size of the history, and drop its older half if it is too large."""
        stored = self._counter(_SIZE)
        horizon, size = stored.first, stored.next - stored.first
        if size > runs_max * _RUN_BYTES:
            horizon, size = self._drop_older_half(outputs), size // 2
        horizon = max(horizon, self._horizon)
        if (now := Run(horizon, horizon + size + self._growth)) != stored:
            self._set_counter(_SIZE, now)

    def retire(self, outputs: Outputs) -> None:
        """Delete all but the history of a term whose records were replayed under a newer one."""
        for area in self.in_flight(self.paths):
            outputs.retain(Run(area.first + self.committed, area.next), ())
            self._runs.remove(Run(area.first - REACH, area.next))
        if self._counter(_SIZE) == (0, 0):  # Otherwise the cursor separates the history.
            self._runs.remove(self._slot(_CURSOR))
        self._runs.remove(self._slot(_PATHS))
        self._runs.remove(_single(self._terms + self.origin.term))

    def _drop_older_half(self, outputs: Outputs) -> int:
        """Delete the older half of the history; return the offset below which it is gone."""
        self._runs.load([self._slot(_RETAINED_PATHS)])
        paths = _members(self._runs, self._slot(_RETAINED_PATHS))
        firsts = [first_id(self.origin, path) for path in paths]
        areas = [shifted(_OFFSETS, first + _SLOT) for first in firsts]
        self._runs.load([*areas, self._slot(_COMPLETE)])
        ends = sorted(
            run.next - area.first
            for area in [*areas, self._slot(_COMPLETE)]
            for run in self._runs.within(area)
        )
        dropped = Run(0, min(ends[len(ends) // 2], self.committed) if ends else 0)
        self._runs.remove(shifted(dropped, self._slot(_COMPLETE).first))
        for path, first, area in zip(paths, firsts, areas, strict=True):
            outputs.retain(shifted(dropped, first), ())
            self._runs.remove(shifted(dropped, area.first))
            if not self._runs.within(Run(area.first + dropped.next, area.next)):
                self._runs.remove(_single(self._slot(_RETAINED_PATHS).first + path))
        return max(dropped.next, self.forgotten_below)

    def _path_member(self, path: int) -> Run:
        """Return the run that lists a path among those with runs in flight."""
        return _single(self._start + _PATHS * _SLOT + path)

    def _slot(self, number: int) -> Run:
        first = self._start + number * _SLOT
        return Run(first, first + _WIDTH)

    def _counter(self, number: int) -> Run:
        """Return a pair of numbers. It may be an empty range, so it is stored one longer."""
        slot = self._slot(number)
        for run in self._runs.within(slot):
            return Run(run.first - slot.first, run.next - 1 - slot.first)
        return Run(0, 0)

    def _set_counter(self, number: int, value: Run) -> None:
        slot = self._slot(number)
        self._runs.remove(slot)
        self._runs.add([shifted(Run(value.first, value.next + 1), slot.first)])


def _single(number: int) -> Run:
    return Run(number, number + 1)


def _members(runs: RunEditor, area: Run) -> list[int]:
    """Return the set of numbers that is stored in a range."""
    return [one - area.first for run in runs.inside(area) for one in range(*run)]


def _exact(runs: Iterable[Run], first: int) -> list[Run]:
    """Leave out the run of an `ended` mark: it also covers records that were dead-lettered."""
    return [run for run in runs if run.first >= first]
