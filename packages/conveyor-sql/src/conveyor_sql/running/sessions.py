"""Holds rows until their session is complete, and emits them with its start and end.

A row is due at the earliest time at which its session can end. If later rows have extended the
session by then, the row is stored again for the new end. It is thus rewritten about once per gap.
"""

from __future__ import annotations

from contextlib import suppress

import numpy as np
import pyarrow as pa

from conveyor_sdk.errors import Busy
from conveyor_sdk.state.name_kinds import RETRY_AFTER_S
from conveyor_sdk.tables.operators.base import AFTER_ALL
from conveyor_sdk.tables.operators.chunks import DUE, Shelf
from conveyor_sdk.tables.operators.keys import Integers, candidates, integers, key_ids
from conveyor_sql.plan import Sessions, Time
from conveyor_sql.running.flow import Flow
from conveyor_sql.running.nodes import FAILURES, Runner, Tables
from conveyor_sql.running.times import from_moments

_FIRST, _LAST = "$first", "$last"


class SessionsRunner(Runner[Sessions]):
    """Has one shelf, of rows or of partial results that each cover a part of one session."""

    def __init__(self, node: Sessions) -> None:
        super().__init__(node, [node.time.node])

    def empty(self, flow: Flow, inputs: Tables) -> pa.Table:
        """See `Runner`."""
        none = np.empty(0, np.int64)
        return self._output(flow, flow.columns(self.node.sql, inputs), none, none)

    def add(self, flow: Flow, source: str, table: pa.Table) -> None:
        """See `Runner`."""
        rows, time = flow.run(self.node.sql, {source: table}), self.node.time
        why = "it is behind the watermark, so its session may be closed"
        flow.reject_late(time, integers(rows[_FIRST]), flow.limit(time), why)
        ends = integers(rows[_LAST]) + self.node.gap
        self._shelf(flow).add(rows.append_column(DUE, pa.array(ends)))

    def advance(self, flow: Flow) -> None:
        """See `Runner`."""
        shelf, limit, done = self._shelf(flow), flow.limit(self.node.time), 0
        while shelf.first <= limit and flow.has_room(self, done):
            until = _fitting(shelf, shelf.cutoff(limit), flow.graph.sandbox.memory_bytes)
            rows = shelf.take(until).drop_columns(DUE)
            done += len(rows)
            starts, ends = self._bounds(flow, rows, until)
            if (is_open := ends > until).any():
                extended = rows.append_column(DUE, pa.array(ends)).filter(is_open)
                shelf.add(self._merged(flow, extended))
            flow.emit(self, self._output(flow, rows, starts, ends).filter(~is_open))
        shelf.compact()

    def frontier(self, flow: Flow, column: str) -> int:
        """See `Runner`."""
        if column == "window_end":
            return min(flow.limit(self.node.time) + 1, self._shelf(flow).first, AFTER_ALL)
        return super().frontier(flow, column)

    def pending(self, flow: Flow, time: Time) -> int:
        """See `Runner`."""
        store, fact = flow.step.store, f"{self.node.name} starts"
        # Each chunk's earliest start is stored, so that a call reads only those that have changed.
        known, starts = store.facts.get(fact, {}), {}
        for chunk in store.chunks(self.node.name):
            key = f"{chunk.id} {chunk.rows}"
            if key not in known:
                known[key] = int(integers(store.read(chunk)[_FIRST]).min())
            starts[key] = int(known[key])
        store.facts[fact] = starts
        return min([flow.limit(self.node.time), *starts.values()])

    def _bounds(self, flow: Flow, rows: pa.Table, until: int) -> tuple[Integers, Integers]:
        """Return the session of each due row. It is exact if it ends by `until`."""
        keys, gap = self.node.keys, self.node.gap
        spans = self._spans(flow, rows)
        # A new partial result covers less than a gap, and is due one gap after its last row.
        if later := list(self._shelf(flow).between(until + 1, until + 2 * gap)):
            others = candidates(self._spans(flow, pa.concat_tables(later)), spans, keys)
            spans = pa.concat_tables([spans, others])
        ids = key_ids(spans.select(keys).columns, len(spans))
        starts, ends = _unions(ids, integers(spans[_FIRST]), integers(spans[_LAST]) + gap)
        return starts[: len(rows)], ends[: len(rows)]

    def _spans(self, flow: Flow, rows: pa.Table) -> pa.Table:
        """Return the rows' times, and their keys in a form that Arrow compares as DuckDB does."""
        columns = {name: rows[name] for name in (*self.node.keys, _FIRST, _LAST)}
        for name, column in columns.items():
            if pa.types.is_interval(column.type):
                columns[name] = flow.graph.evaluate("normalized_interval(t)", column)
            elif pa.types.is_nested(column.type) or pa.types.is_dictionary(column.type):
                columns[name] = flow.graph.evaluate("create_sort_key(t, 'ASC NULLS LAST')", column)
        return pa.table(columns)

    def _merged(self, flow: Flow, rows: pa.Table) -> pa.Table:
        if self.node.merge:
            with suppress(*FAILURES):  # The error is reported when the session closes.
                return flow.run(self.node.merge, {"$spans": rows}).select(rows.column_names)
        return rows

    def _output(self, flow: Flow, rows: pa.Table, starts: Integers, ends: Integers) -> pa.Table:
        kind = pa.timestamp("us", getattr(flow.kind(self.node.time), "tz", None))
        rows = rows.append_column("window_start", from_moments(starts, kind))
        rows = rows.append_column("window_end", from_moments(ends, kind))
        return rows.drop_columns([*self.node.keys, _FIRST, _LAST])

    def _shelf(self, flow: Flow) -> Shelf:
        node, source = self.node, self.node.time.node
        return flow.shelf(node.name, lambda: flow.columns(node.sql, {source: flow.empty(source)}))


def _fitting(shelf: Shelf, until: int, memory_bytes: int) -> int:
    """Lower `until` so that the rows due by then fit in memory.

    Raises:
        Busy: Even the first ones do not. Without them, an open session would have a wrong result.
    """
    while (size := shelf.size(until)) > memory_bytes:
        if until == shelf.first:
            raise Busy(
                f"the sessions that may end next hold {size} bytes of rows, and the limit is "
                f"{memory_bytes}. No record is lost. Raise `maxMemory`, and filter out keys whose "
                "sessions never end.",
                after=RETRY_AFTER_S,
            )
        until = (shelf.first + until) // 2
    return until


def _unions(ids: Integers, starts: Integers, ends: Integers) -> tuple[Integers, Integers]:
    """Merge the overlapping intervals of each ID, and return the bounds of each one's union.

    With starts and ends sorted separately, a union begins after the ends of all earlier intervals.
    """
    order = np.lexsort((starts, ids))
    ids, starts, ends = ids[order], starts[order], ends[np.lexsort((ends, ids))]
    is_apart = (ids[1:] != ids[:-1]) | (starts[1:] >= ends[:-1])
    union = np.empty(len(ids), np.int64)
    union[order] = np.append(0, np.cumsum(is_apart))
    return starts[np.append(True, is_apart)][union], ends[np.append(is_apart, True)][union]
