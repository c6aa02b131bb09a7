"""An interval join of two inputs, by key and event time.

New rows are matched with the stored rows of the other side, and then stored until the watermark
rules out further matches. A left join matches each left row once more when it expires, and emits it
if there is no match; so no stored row is ever changed.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import numpy as np
import pyarrow as pa

from conveyor_sdk.errors import Reject
from conveyor_sdk.tables.operators.base import Operator, Rows, Step, unused_name
from conveyor_sdk.tables.operators.chunks import DUE, STEP_ROWS, due
from conveyor_sdk.tables.operators.keys import (
    Integers,
    candidates,
    expanded,
    has_null,
    shared_ids,
    within_reach,
)
from conveyor_sdk.tables.operators.schemas import check_times, compared_as, conformed
from conveyor_sdk.tables.row_metadata import Columns

_LEFT, _RIGHT = "left", "right"
_TIME_COLUMN = "time column"
_EXPIRED_ROWS = 50_000
"""The number of left rows that expire at a time, unless more have the same time."""


class IntervalJoin(Operator):
    """Pairs rows with equal keys whose times differ by an amount in `within`.

    Args:
        types: The `Record.type` of the left and the right side.
        on: The key columns.
        within: The least and the greatest value of the right time minus the left time.
        is_outer: Whether left rows without a match are emitted.
        right_schema: The right side's columns, as far as they are known in advance.
    """

    def __init__(
        self,
        types: tuple[str, str],
        on: Sequence[str],
        within: tuple[int, int],
        *,
        is_outer: bool,
        right_schema: pa.Schema | None,
    ) -> None:
        self._sides = dict(zip(types, (_LEFT, _RIGHT), strict=True))
        self._on, self._is_outer, self._right_schema = list(on), is_outer, right_schema
        self._low, self._high = within
        # Stored rows were matched under these options, and only a left join tracks the matches.
        self.signature = (
            f"join({types[0]!r}, {types[1]!r}, on={self._on}, "
            f"within=({self._low} µs, {self._high} µs), how={'left' if is_outer else 'inner'})"
        )

    def add(self, step: Step, rows: Rows) -> None:
        """See `Operator`."""
        side = self._sides.get(rows.type)
        if side is None:
            raise Reject(
                f"the input has the type {rows.type!r}, but the join's sides are "
                f"{list(self._sides)}. A table's type is the name of its source; for records, set "
                "Record(value, type=...) upstream"
            )
        rows.reject_late(rows.times < step.until, "its matches may have expired")
        if self._right_schema is not None:
            step.widen(_RIGHT, self._right_schema, self._on)
        if side == _LEFT:
            rows = rows.dated()
            step.store.facts[_TIME_COLUMN] = rows.columns.event_time
        table = step.admit(side, rows, [*rows.table.column_names, *self._on], self._on)
        check_times(table.select(self._on), self._key_types(step))
        table = table.append_column(DUE, pa.array(rows.times))
        if (side == _RIGHT or not self._is_outer) and (is_null := has_null(table, self._on)).any():
            table = table.filter(~is_null)
        for stored, order, begin, end in self._matches(step, side, table):
            for new_rows, places in _pairs(begin, end):
                new = table if _is_all(new_rows, table) else table.take(new_rows)
                pair = new, stored.take(order[places])
                self._emit(step, *(pair if side == _LEFT else pair[::-1]))
        step.shelf(side).add(table)

    def _key_types(self, step: Step) -> pa.Schema:
        return compared_as(step.schema(_LEFT), step.schema(_RIGHT), self._on)

    def _matches(
        self, step: Step, side: str, table: pa.Table
    ) -> Iterator[tuple[pa.Table, Integers, Integers, Integers]]:
        """Yield parts of the other side, each with the result of `within_reach` for `table`."""
        if not len(table):
            return
        low, high = (self._low, self._high) if side == _LEFT else (-self._high, -self._low)
        low_times, high_times = due(table) + low, due(table) + high
        shelf = step.shelf(_RIGHT if side == _LEFT else _LEFT)
        keys = conformed(table, self._key_types(step))
        for part in gathered(shelf.between(int(low_times.min()), int(high_times.max()))):
            stored = candidates(part, table, self._on)
            ids, stored_ids = shared_ids(keys, conformed(stored, keys.schema), self._on)
            yield stored, *within_reach(ids, low_times, high_times, stored_ids, due(stored))

    def _emit(self, step: Step, left: pa.Table, right: pa.Table | None) -> None:
        table, schema = left.drop_columns(DUE), step.schema(_RIGHT)
        for field in schema:
            if field.name not in self._on:
                name = field.name
                if name in table.column_names:
                    name = unused_name(name, {*table.column_names, *schema.names}, "_right")
                values = pa.nulls(len(left), field.type) if right is None else right[field.name]
                table = table.append_column(name, values)
        step.outbox.add(table, due(left))

    def advance(self, step: Step) -> int:
        """See `Operator`."""
        left, right = step.shelf(_LEFT), step.shelf(_RIGHT)
        expired = step.until - self._high - 1
        while self._is_outer and left.first <= expired and not step.outbox.is_full:
            table = left.take(left.cutoff(expired, _EXPIRED_ROWS))
            is_alone = np.ones(len(table), np.bool_)
            for _, _, begin, end in self._matches(step, _LEFT, table):
                is_alone &= begin == end
            self._emit(step, table.filter(is_alone), None)
        # Expired rows that remain in a chunk are harmless, because only late rows match them.
        if not self._is_outer:
            left.drop(expired, whole_chunks=True)
        earliest = min(step.until, left.first if self._is_outer else expired + 1)
        right.drop(min(step.until, earliest) + self._low - 1, whole_chunks=True)
        left.compact()
        right.compact()
        return earliest

    def columns(self, step: Step, rows: Rows | None) -> Columns:
        """See `Operator`."""
        return Columns(self._on[0], step.store.facts.get(_TIME_COLUMN, ""))


def gathered(tables: Iterator[pa.Table]) -> Iterator[pa.Table]:
    """Concatenate consecutive tables to parts of about `STEP_ROWS` rows."""
    part, rows = [], 0
    for table in tables:
        part.append(table)
        rows += len(table)
        if rows >= STEP_ROWS:
            yield pa.concat_tables(part)
            part, rows = [], 0
    if rows:
        yield pa.concat_tables(part)


def _pairs(begin: Integers, end: Integers) -> Iterator[tuple[Integers, Integers]]:
    """Yield each index with each number from its `begin` to its `end`, in bounded parts."""
    totals = np.cumsum(end - begin)
    cuts = np.searchsorted(totals, np.arange(STEP_ROWS, totals[-1], STEP_ROWS))
    for some in np.split(np.arange(len(begin)), np.unique(cuts)):
        rows, numbers = expanded((end - begin)[some])
        if len(rows):
            yield some[rows], begin[some[rows]] + numbers


def _is_all(rows: Integers, table: pa.Table) -> bool:
    return np.array_equal(rows, np.arange(len(table)))
