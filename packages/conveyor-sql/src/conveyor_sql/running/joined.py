"""Runs a join of two streams within a time bound.

New rows are joined with the stored rows of the other side and then stored, so each pair is found
once. An outer, semi or anti join joins a row again when it can get no further match; no stored row
is ever changed.
"""

from __future__ import annotations

from functools import partial

import pyarrow as pa

from conveyor_sdk.tables.operators.base import AFTER_ALL, BEFORE_ALL
from conveyor_sdk.tables.operators.chunks import DUE, Shelf, due
from conveyor_sdk.tables.operators.interval_join import gathered
from conveyor_sdk.tables.operators.keys import integers
from conveyor_sql.errors import LimitError
from conveyor_sql.plan import Joined, JoinSide, Time
from conveyor_sql.running.flow import Flow
from conveyor_sql.running.join_inputs import check_comparable
from conveyor_sql.running.nodes import FAILURES, Runner, Tables
from conveyor_sql.running.times import is_finite

_FINAL = "$final"
"""In a dead letter, the name of rows that have failed in `JoinSide.final`."""
_FINISHED = " finished"
"""Names the shelf of finished rows that the other side of a full join still needs."""
_FINAL_ROWS = 50_000
_FAILURES_MAX = 2_000
_LIMIT_ERROR_FAILURES = 250


class JoinedRunner(Runner[Joined]):
    """Has a shelf for each side, on which `DUE` is the time that the join compares."""

    def __init__(self, node: Joined) -> None:
        self._sides = {side.time.node: side for side in node.sides}
        self._other = dict(zip(node.sides, reversed(node.sides), strict=True))
        super().__init__(node, self._sides)
        used = {Time(one.node, one.column) for some in node.times.values() for one in some}
        self._tracked = used - {side.time for side in node.sides}
        """The other time columns, whose stored values hold their frontiers back."""

    def empty(self, flow: Flow, inputs: Tables) -> pa.Table:
        """See `Runner`."""
        check_comparable(flow, [side.time for side in self.node.sides])
        return flow.columns(self.node.sql or self.node.sides[0].final, inputs)

    def add(self, flow: Flow, source: str, table: pa.Table) -> None:
        """See `Runner`."""
        side = self._sides[source]
        other = self._other[side]
        tracked = [time for time in self._tracked if time.node == source]
        values = {time: flow.values(time, table) for time in (side.time, *tracked)}
        if flow.checks_lateness:
            for time, some in values.items():
                flow.reject_late(time, some, flow.limit(time), "its matches may have expired")
        if side.check:
            flow.run(side.check, {source: table})
        rows = table.append_column(DUE, pa.array(values[side.time]))
        if self.node.sql:
            for stored in gathered(self._shelf(flow, other).between(*_reach(side, rows))):
                self._pair(flow, {source: rows, other.time.node: stored})
        self._shelf(flow, side).add(rows)
        for time in tracked:
            self._values(flow, time).add(_latest(pa.table({DUE: rows[DUE], "t": values[time]})))

    def advance(self, flow: Flow) -> None:
        """See `Runner`."""
        for side in self.node.sides:
            if side.final:
                self._finish(flow, side)
        for side, other in self._other.items():
            needed = self._open_from(flow, side)
            if other.final:
                needed = min(needed, _shifted(self._open_from(flow, other), other.reach[0]))
            # Expired rows that remain in a chunk are harmless, because only late rows match them.
            for shelf in (self._shelf(flow, side), self._shelf(flow, side, _FINISHED)):
                shelf.drop(needed - 1, whole_chunks=True)
                shelf.compact()
        for time in self._tracked:
            values = self._values(flow, time)
            values.drop(self._open_from(flow, self._sides[time.node]) - 1)
            values.compact(_latest)

    def pending(self, flow: Flow, time: Time) -> int:
        """See `Runner`."""
        column = Time(time.node, time.column)
        if column not in self._tracked:
            return self._open_from(flow, self._sides[time.node])
        stored = self._values(flow, column).between(BEFORE_ALL, AFTER_ALL)
        return min([flow.limit(column), *[int(integers(one["t"]).min()) for one in stored]])

    def retry(self, flow: Flow, tables: Tables) -> None:
        """See `Runner`."""
        sql, inputs = self.node.sql, {}
        for name, side in self._sides.items():
            if name not in tables:
                sql = side.final
            inputs[name] = flow.conform(tables.get(name, tables.get(_FINAL)), flow.empty(name))
        flow.emit(self, flow.run(sql, inputs))

    def _pair(self, flow: Flow, tables: Tables) -> None:
        """Emit the results of matching rows. Bisect both sides to set aside the pairs that fail."""
        pending, failures = [tables], 0
        while pending:
            part = pending.pop()
            try:
                found = flow.run(self.node.sql, {n: t.drop_columns(DUE) for n, t in part.items()})
            except FAILURES as error:
                failures += _LIMIT_ERROR_FAILURES if isinstance(error, LimitError) else 1
                name, rows = max(part.items(), key=lambda item: len(item[1]))
                if (half := len(rows) // 2) and failures <= _FAILURES_MAX:
                    pending += [{**part, name: some} for some in (rows[half:], rows[:half])]
                else:
                    flow.set_aside(self, part, error, int(due(rows).min()))
            else:
                flow.emit(self, found)

    def _finish(self, flow: Flow, side: JoinSide) -> None:
        """Run `JoinSide.final` on the rows that can get no further match."""
        shelf, other = self._shelf(flow, side), self._other[side]

        def candidates(rows: pa.Table) -> Tables:
            shelves = self._shelf(flow, other, _FINISHED), self._shelf(flow, other)
            stored = [part for one in shelves for part in one.between(*_reach(side, rows))]
            parts = [one.drop_columns(DUE) for one in stored] or [flow.empty(other.time.node)]
            return {other.time.node: pa.concat_tables(parts)}

        def run(rows: pa.Table) -> None:
            tables = {side.time.node: rows.drop_columns(DUE), **candidates(rows)}
            flow.emit(self, flow.run(side.final, tables))

        limit, count = self._complete_below(flow, side), 0
        while shelf.first < limit and flow.has_room(self, count):
            table = shelf.take(shelf.cutoff(limit - 1, _FINAL_ROWS))
            count += len(table)
            for rows, error in flow.isolate(table, run):
                flow.set_aside(
                    self, {_FINAL: rows, **candidates(rows)}, error, int(due(rows).min())
                )
            if other.final:
                self._shelf(flow, side, _FINISHED).add(table)

    def _complete_below(self, flow: Flow, side: JoinSide) -> int:
        """Return the time below which all rows of a side, and all their matches, have arrived."""
        matched = _shifted(flow.limit(self._other[side].time), -side.reach[1])
        return min(flow.limit(side.time), matched)

    def _open_from(self, flow: Flow, side: JoinSide) -> int:
        """Return the earliest time of a side's rows that can still have results."""
        limit = self._complete_below(flow, side)
        return min(limit, self._shelf(flow, side).first) if side.final else limit

    def _name(self, side: JoinSide) -> str:
        return f"{self.node.name} side {self.node.sides.index(side)}"

    def _shelf(self, flow: Flow, side: JoinSide, suffix: str = "") -> Shelf:
        return flow.shelf(self._name(side) + suffix, partial(flow.empty, side.time.node))

    def _values(self, flow: Flow, time: Time) -> Shelf:
        name = f"{self._name(self._sides[time.node])} values of {time.column}"
        return Shelf(flow.step.store, name, lambda table: table)


def _reach(side: JoinSide, rows: pa.Table) -> tuple[int, int]:
    """Return a range of times that includes every match of the rows."""
    times = due(rows)
    return int(times.min()) + min(side.reach), int(times.max()) + max(side.reach)


def _shifted(frontier: int, offset: int) -> int:
    return frontier + offset if is_finite(frontier) else frontier


def _latest(values: pa.Table) -> pa.Table:
    latest = values.group_by("t", use_threads=False).aggregate([(DUE, "max")])
    return pa.table({DUE: latest[f"{DUE}_max"], "t": latest["t"]})
