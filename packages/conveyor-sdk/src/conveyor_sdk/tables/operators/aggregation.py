"""Windowed aggregation: stores the partial results of each call, and merges them when they are due.

No Python code runs per row or per window, except for the function of `combine`.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial

import numpy as np
import pyarrow as pa

from conveyor_sdk.state.window_kinds import LocalDays, Regular, WindowKind
from conveyor_sdk.tables.operators.base import (
    AFTER_ALL,
    BEFORE_ALL,
    Operator,
    Rows,
    Step,
    Unfinished,
)
from conveyor_sdk.tables.operators.chunks import DUE, STEP_ROWS, Shelf, due
from conveyor_sdk.tables.operators.keys import (
    Groups,
    Integers,
    candidates,
    expanded,
    integers,
    shared_ids,
)
from conveyor_sdk.tables.operators.measures import Measure
from conveyor_sdk.tables.operators.partials import END, START, WINDOW_COLUMNS, Partials, with_times
from conveyor_sdk.tables.row_metadata import Columns

_INPUT = "input"


class Aggregation(Operator):
    """The part of an aggregation that is the same for all kinds of windows."""

    time_column = WINDOW_COLUMNS[0]

    def __init__(
        self, kind: WindowKind, by: Sequence[str], measures: Mapping[str, Measure]
    ) -> None:
        self._kind = kind
        zone = str(kind.zone) if isinstance(kind, LocalDays) else "UTC"
        self._partials = Partials(by, measures, zone)
        declared = sorted(f"{name}={measure}" for name, measure in measures.items())
        self.signature = f"aggregate({kind}, by={list(by)}, {', '.join(declared)})"

    @abstractmethod
    def _assigned(self, step: Step, rows: Rows, table: pa.Table) -> pa.Table:
        """Return a partial result for each row of the admitted `table`, or reject late rows."""

    @abstractmethod
    def _groups(self, partials: pa.Table) -> Groups:
        """Group the partial results that can be merged."""

    @abstractmethod
    def _take_closed(self, shelf: Shelf, until: int) -> pa.Table:
        """Remove and return all partial results of some of the earliest closed windows."""

    @abstractmethod
    def _earliest_time(self, end: int) -> int:
        """Return the earliest event time of a window that ends at `end` or later."""

    def add(self, step: Step, rows: Rows) -> None:
        """See `Operator`."""
        table = step.admit(_INPUT, rows, self._partials.needed, self._partials.by)
        self._shelf(step).add(self._merged(self._assigned(step, rows, table)))

    def advance(self, step: Step) -> int:
        """See `Operator`."""
        shelf = self._shelf(step)
        while shelf.first <= step.until and not step.outbox.is_full:
            if len(closed := self._take_closed(shelf, step.until)):
                for table in self._finished(step, closed):
                    step.outbox.add(table, integers(table[self.time_column].cast(pa.int64())))
        shelf.compact(self._compacted)
        end = min(step.until + 1, shelf.first)
        return self._earliest_time(end) if BEFORE_ALL + 1 < end < AFTER_ALL else end

    def columns(self, step: Step, rows: Rows | None) -> Columns:
        """See `Operator`."""
        return Columns(next(iter(self._partials.by), ""), self.time_column)

    def retried(self, step: Step, partials: pa.Table) -> Iterator[pa.Table]:
        """See `Operator`."""
        yield self._results(step, partials)

    def _results(self, step: Step, partials: pa.Table) -> pa.Table:
        inputs = step.schema(_INPUT)
        return self._partials.finish(self._merged(self._partials.conform(partials, inputs)), inputs)

    def _shelf(self, step: Step) -> Shelf:
        conform = partial(self._partials.conform, inputs=step.schema(_INPUT))
        return Shelf(step.store, "partials", conform)

    def _merged(self, partials: pa.Table) -> pa.Table:
        return self._partials.merge(partials, self._groups(partials))

    def _compacted(self, partials: pa.Table) -> pa.Table:
        with suppress(Exception):  # The error of a `combine` is reported when its window closes.
            return self._merged(partials)
        return partials

    def _finished(self, step: Step, closed: pa.Table) -> Iterator[pa.Table]:
        """Yield the results of closed windows, bisecting to set aside the windows that fail."""
        with suppress(Exception):  # The service raises it again for the window's dead letter.
            yield self._results(step, closed)
            return
        groups = self._groups(closed)
        if groups.count == 1:
            key = ", ".join([str(closed[name][0]) for name in self._partials.keys])
            start, end = int(integers(closed[START]).min()), int(integers(closed[END]).max())
            step.unfinished.append(Unfinished(key, start, end, closed))
            return
        is_early = groups.ids < groups.count // 2
        yield from self._finished(step, closed.filter(is_early))
        yield from self._finished(step, closed.filter(~is_early))


class Tumbling(Aggregation):
    """Windows that do not overlap. `START` and `END` are those of the window."""

    def _assigned(self, step: Step, rows: Rows, table: pa.Table) -> pa.Table:
        start, end = self._bounds(rows.times)
        rows.reject_late(end <= step.until, f"its window of {self._kind} is closed")
        return self._partials.of_rows(table, rows.times, start, end)

    def _bounds(self, times: Integers) -> tuple[Integers, Integers]:
        if isinstance(self._kind, Regular):
            start = times - times % self._kind.size
            return start, start + self._kind.size
        ordered, place, found = np.sort(times), 0, []
        while place < len(ordered):
            found.append(self._kind.stretches(int(ordered[place]))[0])
            place = int(np.searchsorted(ordered, found[-1][1]))
        starts, ends = np.array(found, np.int64).T
        windows = np.searchsorted(ends, times, "right")
        return starts[windows], ends[windows]

    def _groups(self, partials: pa.Table) -> Groups:
        return Groups(self._partials.ids(partials, END))

    def _take_closed(self, shelf: Shelf, until: int) -> pa.Table:
        return shelf.take(shelf.cutoff(until))

    def _earliest_time(self, end: int) -> int:
        return self._kind.stretches(end - 1)[0][0]


class Sliding(Aggregation):
    """Overlapping windows.

    A partial result is stored once for all its windows: those that end from `DUE` to `END`. It is
    copied to each window when that closes.
    """

    _kind: Regular

    def _assigned(self, step: Step, rows: Rows, table: pa.Table) -> pa.Table:
        size, every = self._kind.size, self._kind.every
        start = rows.times - rows.times % every
        rows.reject_late(start + size <= step.until, f"its windows of {self._kind} are closed")
        first_end = ((np.maximum(rows.times, step.until) - size) // every + 1) * every + size
        partials = self._partials.of_rows(table, rows.times, start, start + size)
        return with_times(partials, {DUE: first_end})

    def _groups(self, partials: pa.Table) -> Groups:
        return Groups(self._partials.ids(partials, DUE, END))

    def _take_closed(self, shelf: Shelf, until: int) -> pa.Table:
        size, every = self._kind.size, self._kind.every
        until = shelf.cutoff(until, STEP_ROWS * every // size + 1)
        taken = self._compacted(shelf.take(until))
        first, last = due(taken), integers(taken[END])
        counts = (np.minimum(last, until) - first) // every + 1
        following = first + counts * every
        shelf.add(with_times(taken, {DUE: following}).filter(following <= last))
        rows, numbers = expanded(counts)
        ends = first[rows] + numbers * every
        return with_times(taken.take(rows), {DUE: ends, START: ends - size, END: ends})

    def _earliest_time(self, end: int) -> int:
        return self._kind.stretches(end - 1)[0][0]


class Sessions(Aggregation):
    """Session windows. A partial result covers `START` to `END`, and overlapping ones are merged.

    `DUE` is a time before which its session cannot end. Results carry `window_end` as their event
    time, because one long session would otherwise hold back the downstream watermark.
    """

    time_column = WINDOW_COLUMNS[1]

    def _assigned(self, step: Step, rows: Rows, table: pa.Table) -> pa.Table:
        ((_, pause),) = self._kind.stretches(0)
        ends = rows.times + pause
        partials = self._partials.of_rows(table, rows.times, rows.times, ends)
        is_late = ends <= step.until
        if is_late.any():  # Such a row may still belong to an open session.
            behind = partials.filter(is_late)
            stored = self._related(self._shelf(step), behind)
            sessions = self._groups(stored)
            is_open = sessions.highest(integers(stored[END]))[sessions.ids] > step.until
            starts, _ = self._earliest(behind, stored.filter(is_open))
            is_late[is_late] = ends[is_late] <= starts
            rows.reject_late(is_late, f"its window of {self._kind} is closed")
        return partials

    def _groups(self, partials: pa.Table) -> Groups:
        # Ranks put the intervals of all keys on one axis, where they cannot overlap other keys.
        bounds = np.stack([integers(partials[START]), integers(partials[END])])
        times, ranks = np.unique(bounds, return_inverse=True)
        starts, ends = ranks.reshape(bounds.shape) + self._partials.ids(partials) * len(times)
        order = np.argsort(starts, kind="stable")
        ids = np.zeros(len(order), np.int64)
        ids[order[1:]] = np.cumsum(starts[order][1:] >= np.maximum.accumulate(ends[order])[:-1])
        return Groups(ids)

    def _take_closed(self, shelf: Shelf, until: int) -> pa.Table:
        taken = shelf.take(shelf.cutoff(until))
        sessions = self._groups(taken)
        starts, dues = self._earliest(taken, self._related(shelf, taken))
        continues = sessions.highest(integers(taken[END]))[sessions.ids] > starts
        if continues.any():
            shelf.add(self._compacted(with_times(taken, {DUE: dues}).filter(continues)))
        return taken.filter(~continues)

    def _related(self, shelf: Shelf, partials: pa.Table) -> pa.Table:
        """Return the keys and times of the stored partial results that may have the same keys."""
        keys = self._partials.keys
        names = [DUE, START, END, *keys]
        stored = [table.select(names) for table in shelf.between(BEFORE_ALL, AFTER_ALL)]
        return candidates(pa.concat_tables([partials.select(names)[:0], *stored]), partials, keys)

    def _earliest(self, partials: pa.Table, stored: pa.Table) -> tuple[Integers, Integers]:
        """For each partial result, return the earliest stored `START` and `DUE` of its key."""
        ids, stored_ids = shared_ids(partials, stored, self._partials.keys)
        groups, none = Groups(np.append(ids, stored_ids)), np.full(len(ids), AFTER_ALL)
        starts, dues = [groups.lowest(np.append(none, integers(stored[n]))) for n in (START, DUE)]
        return starts[ids], dues[ids]

    def _earliest_time(self, end: int) -> int:
        return end
