"""Stores rows or partial results by window, and runs a node's SQL on the complete windows."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import asdict
from functools import partial

import numpy as np
import pyarrow as pa

from conveyor_sdk.tables.operators.base import AFTER_ALL, BEFORE_ALL
from conveyor_sdk.tables.operators.chunks import DUE, Chunk, Shelf, due
from conveyor_sdk.tables.operators.keys import integers
from conveyor_sql.errors import LimitError
from conveyor_sql.plan import Time, Windowed
from conveyor_sql.running.flow import Flow
from conveyor_sql.running.join_inputs import check_comparable
from conveyor_sql.running.lateness import earliest_accepted, frontier_at
from conveyor_sql.running.nodes import FAILURES, Runner, Tables
from conveyor_sql.running.times import moments

_PARTIALS = "$partials"
_STEP_BYTES = 32 * 1024 * 1024
"""The size of the windows that run together."""


class WindowedRunner(Runner[Windowed]):
    """Has a shelf for each input, on which `DUE` is the window."""

    def __init__(self, node: Windowed) -> None:
        self._windows = {time.node: time for time in node.windows}
        super().__init__(node, self._windows)
        times = [time for some in node.times.values() for time in some]
        self._tracked = {Time(one.node, one.column) for one in times if not self._is_window(one)}
        """The columns whose least value in each window is stored, to hold their frontiers back."""

    def empty(self, flow: Flow, inputs: Tables) -> pa.Table:
        """See `Runner`."""
        check_comparable(flow, self.node.windows)
        if (partials := self.node.partials) is None:
            return flow.columns(self.node.sql, inputs)
        merged = flow.columns(partials.merge, {_PARTIALS: flow.columns(partials.start, inputs)})
        return flow.columns(partials.finish, {_PARTIALS: merged})

    def add(self, flow: Flow, source: str, table: pa.Table) -> None:
        """See `Runner`."""
        window, partials = self._windows[source], self.node.partials
        rows = flow.run(partials.start, {source: table}) if partials else table
        windows = moments(rows[partials.keys[0]]) if partials else flow.values(window, table)
        if flow.checks_lateness:
            flow.reject_late(window, windows, self._limit(flow), "its window is closed")
        if self.node.check and not partials:
            flow.run(
                self.node.check, {one: flow.empty(one) for one in self.inputs} | {source: table}
            )
        if tracked := [time for time in self._tracked if time.node == source]:
            of_rows = flow.values(window, table) if partials else windows
            for time in tracked:
                times = pa.table({DUE: of_rows, "t": flow.values(time, table)})
                self._earliest(flow, time).add(_least(times))
        self._shelf(flow, source).add(rows.append_column(DUE, pa.array(windows)))

    def advance(self, flow: Flow) -> None:
        """See `Runner`."""
        shelves = {source: self._shelf(flow, source) for source in self.inputs}
        limit, rows = self._limit(flow), 0
        while (first := self._first(flow)) < limit and flow.has_room(self, rows):
            last = min(shelf.cutoff(limit - 1) for shelf in shelves.values())
            step_bytes = min(_STEP_BYTES, flow.graph.max_window_bytes)
            while (size := sum(s.size(last) for s in shelves.values())) > step_bytes:
                if last == first:
                    break
                last = (first + last) // 2
            if error := self._too_large(flow, size):
                lists = {name: _listed(shelf.detach(last)) for name, shelf in shelves.items()}
                flow.set_aside(self, lists, error, first)
                continue
            tables = {name: s.take(last) for name, s in shelves.items() if s.first <= last}
            rows += sum(map(len, tables.values()))
            self._close(flow, tables)
        for shelf in shelves.values():
            shelf.compact(partial(self._compacted, flow) if self.node.partials else None)
        for time in self._tracked:
            earliest = self._earliest(flow, time)
            earliest.drop(first - 1)
            earliest.compact(_least)

    def frontier(self, flow: Flow, column: str) -> int:
        """See `Runner`."""
        return min(
            min(self._limit(flow), self._first(flow))
            if self._is_window(time)
            else flow.bound(time, self.pending(flow, time))
            for time in self.node.times[column]
        )

    def pending(self, flow: Flow, time: Time) -> int:
        """See `Runner`. An open window also accepts rows that are behind the watermark."""
        accepted = earliest_accepted(flow, self._windows[time.node], self._limit(flow))
        stored = self._earliest(flow, time).between(BEFORE_ALL, AFTER_ALL)
        times = [int(integers(table["t"]).min()) for table in stored]
        return min([frontier_at(flow, time, accepted), *times])

    def retry(self, flow: Flow, tables: Tables) -> None:
        """See `Runner`. The tables hold rows, or list the chunks of a window that was too large."""
        if not any(DUE in table.column_names for table in tables.values()):
            shelves = {name: self._shelf(flow, name, " redriven") for name in tables}
            for name, shelf in shelves.items():
                shelf.attach([Chunk(**one) for one in tables[name].to_pylist()])
            if error := self._too_large(flow, sum(s.size(AFTER_ALL) for s in shelves.values())):
                raise error
            tables = {name: s.take(AFTER_ALL) for name, s in shelves.items() if len(tables[name])}
        self._run(flow, tables)

    def _close(self, flow: Flow, tables: Tables) -> None:
        """Emit the results of complete windows, and set aside those that fail."""
        windows = pa.table({DUE: pa.chunked_array([due(one) for one in tables.values()]).unique()})

        def rows_of(some: pa.Table) -> Tables:
            if some is windows:
                return tables
            return {name: one.filter(np.isin(due(one), due(some))) for name, one in tables.items()}

        for some, error in flow.isolate(windows, lambda some: self._run(flow, rows_of(some))):
            flow.set_aside(self, rows_of(some), error, int(due(some).min()))

    def _run(self, flow: Flow, tables: Tables) -> None:
        inputs = {name: self._stored_columns(flow, name) for name in self.inputs}
        for name, table in tables.items():
            inputs[name] = flow.conform(table.drop_columns(DUE), inputs[name])
        if partials := self.node.partials:
            merged = flow.run(partials.merge, {_PARTIALS: inputs[self.inputs[0]]})
            flow.emit(self, flow.run(partials.finish, {_PARTIALS: merged}))
        else:
            flow.emit(self, flow.run(self.node.sql, inputs))

    def _compacted(self, flow: Flow, table: pa.Table) -> pa.Table:
        assert self.node.partials is not None
        with suppress(*FAILURES):  # The error is reported when its window closes.
            merged = flow.run(self.node.partials.merge, {_PARTIALS: table.drop_columns(DUE)})
            return merged.append_column(DUE, pa.array(moments(merged[self.node.partials.keys[0]])))
        return table

    def _too_large(self, flow: Flow, size: int) -> LimitError | None:
        if self.node.partials or size <= flow.graph.max_window_bytes:
            return None
        return LimitError(
            f"the window's rows take {size} bytes, and the limit is {flow.graph.max_window_bytes}; "
            "raise `maxWindowBytes` and redrive this dead letter, or use shorter windows"
        )

    def _is_window(self, time: Time) -> bool:
        window = self._windows[time.node]
        return (time.column.lower(), time.value) == (window.column.lower(), window.value)

    def _limit(self, flow: Flow) -> int:
        return min(map(flow.limit, self.node.windows))

    def _first(self, flow: Flow) -> int:
        return min(self._shelf(flow, source).first for source in self.inputs)

    def _stored_columns(self, flow: Flow, source: str) -> pa.Table:
        rows, partials = flow.empty(source), self.node.partials
        return flow.columns(partials.start, {source: rows}) if partials else rows

    def _shelf(self, flow: Flow, source: str, suffix: str = "") -> Shelf:
        like = partial(self._stored_columns, flow, source)
        return flow.shelf(f"{self.node.name} {source}{suffix}", like)

    def _earliest(self, flow: Flow, time: Time) -> Shelf:
        name = f"{self.node.name} earliest {time.node}.{time.column}"
        return Shelf(flow.step.store, name, lambda table: table)


def _least(times: pa.Table) -> pa.Table:
    least = times.group_by(DUE, use_threads=False).aggregate([("t", "min")])
    return pa.table({DUE: least[DUE], "t": least["t_min"]})


def _listed(chunks: list[Chunk]) -> pa.Table:
    return pa.Table.from_pylist(list(map(asdict, chunks)))
