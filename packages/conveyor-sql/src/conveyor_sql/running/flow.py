"""Passes rows from node to node during one call, and derives each node's columns and frontiers.

Who is blamed for a failure depends on where the rows come from. On the way from an input to the
first node with state, the error is raised, and the service finds the input row. The results of a
node with state belong to no input of this call, so those that fail are set aside instead.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import numpy as np
import pyarrow as pa

from conveyor_sdk.errors import Reject
from conveyor_sdk.tables.operators.base import AFTER_ALL, BEFORE_ALL, Step
from conveyor_sdk.tables.operators.chunks import DUE, STEP_ROWS, Shelf
from conveyor_sdk.tables.operators.keys import Integers
from conveyor_sdk.tables.row_metadata import EVENT_TIME
from conveyor_sql.errors import DataError, LimitError, QueryError
from conveyor_sql.plan import Node, Time
from conveyor_sql.running.names import spelled
from conveyor_sql.running.nodes import FAILURES, Runner, Tables
from conveyor_sql.running.times import is_finite, moments

if TYPE_CHECKING:
    from conveyor_sql.running.graph import Graph
    from conveyor_sql.running.inputs import InputSchemas

CALL_ROWS = 4 * STEP_ROWS
"""The number of stored rows after which a node leaves its work to the next call."""
_ATTEMPTS_MAX = 1_000
_LIMIT_ERROR_ATTEMPTS = 250
"""What an attempt counts as if it runs into a limit, which takes much longer."""


class Late(Reject):
    """Rows have arrived whose value of `time` is below `limit`."""

    def __init__(self, time: Time, limit: int, why: str) -> None:
        super().__init__(
            f"a row is late: {why}. Wait longer with `lateness` or the source's maxOutOfOrderness"
        )
        self.time, self.limit, self.why = time, limit, why


class Failure(NamedTuple):
    """Rows that are set aside for a dead letter.

    Attributes:
        node: The node that has failed, or "" for the stage's output.
        is_stored: Whether the tables are for `Runner.retry`, rather than new rows by input.
    """

    node: str
    is_stored: bool
    tables: Tables
    error: BaseException
    moment: int


class Flow:
    """A query during one call.

    Attributes:
        step: The stored data. A query without state has none.
        output: Receives the results.
        failures: What has been set aside.
        is_redrive: Whether all failures are raised, because the rows are those of a dead letter.
        checks_lateness: Whether the current rows can be late. Frontiers wait for all others.
    """

    step: Step
    output: Callable[[pa.Table], None]

    def __init__(self, graph: Graph, schemas: InputSchemas) -> None:
        self.graph, self.run = graph, graph.run
        self.failures: list[Failure] = []
        self.is_redrive, self.checks_lateness = False, True
        self._schemas = schemas
        self._empty: dict[str, pa.Table] = {}

    def emit(self, runner: Runner[Node], table: pa.Table) -> None:
        """Pass a runner's results to the nodes that read them."""
        before = self.checks_lateness
        self.checks_lateness &= self.is_redrive or not runner.keeps_state
        try:
            self.push(runner.node.name, table)
        finally:
            self.checks_lateness = before

    def push(self, source: str, table: pa.Table) -> None:
        """Pass the rows of any node to the nodes that read them."""
        if not len(table):
            return
        readers = [runner.node.name for runner in self.graph.readers(source)]
        for reader in [""] if source == self.graph.result else readers:
            # A failed upsert would become stale, so its aggregate sets the group's key aside.
            if self.checks_lateness or self.graph.has_upserts(source):
                self.deliver(reader, source, table)
                continue
            for rows, error in self.isolate(table, partial(self.deliver, reader, source)):
                self.failures.append(Failure(reader, False, {source: rows}, error, self.step.until))

    def deliver(self, reader: str, source: str, table: pa.Table) -> None:
        """Pass rows to one node, or to the output if `reader` is empty."""
        if reader:
            self.graph.runners[reader].add(self, source, table)
        else:
            self.output(self.named(table))

    def named(self, results: pa.Table) -> pa.Table:
        """Spell the columns of results as DuckDB does for the whole query."""
        if not self.is_known(self.graph.result):
            return results
        streams = {node.stream: self.empty(name) for name, node in self.graph.inputs.items()}
        names = self.columns(self.graph.plan.query, streams).column_names
        return results.rename_columns([spelled(one, names) or one for one in results.column_names])

    def isolate(
        self,
        table: pa.Table,
        attempt: Callable[[pa.Table], object],
        groups: Integers | None = None,
    ) -> list[tuple[pa.Table, BaseException]]:
        """Call `attempt` with the rows, bisecting if it fails, and return the parts that fail.

        Rows with equal `groups` stay together. After too many attempts, larger parts are returned.
        """
        failed: list[tuple[pa.Table, BaseException]] = []
        pending, attempts = [(table, np.arange(len(table)) if groups is None else groups)], 0
        while pending:
            part, ids = pending.pop()
            try:
                attempt(part)
            except FAILURES as error:
                if self.is_redrive:
                    raise
                attempts += _LIMIT_ERROR_ATTEMPTS if isinstance(error, LimitError) else 1
                distinct = np.unique(ids)
                if len(distinct) <= 1 or attempts > _ATTEMPTS_MAX:
                    failed.append((part, error))
                else:
                    is_early = ids < distinct[len(distinct) // 2]
                    pending += [(part.filter(half), ids[half]) for half in (~is_early, is_early)]
        return failed

    def set_aside(
        self, runner: Runner[Node], tables: Tables, error: BaseException, moment: int
    ) -> None:
        """Make one dead letter, whose redrive passes `tables` to `Runner.retry`."""
        if self.is_redrive:
            raise error
        self.failures.append(Failure(runner.node.name, True, tables, error, moment))

    def reject_late(self, time: Time, values: Integers, limit: int, why: str) -> None:
        """Raise `Late` if any of the new rows' `values` of `time` is below `limit`."""
        if self.checks_lateness and (values < limit).any():
            raise Late(time, limit, why)

    def has_room(self, runner: Runner[Node], rows: int) -> bool:
        """Whether a runner that has processed `rows` may continue. If not, another call follows."""
        has_room = rows < CALL_ROWS and not self.step.outbox.is_full
        self.step.has_more |= not has_room
        return has_room

    def is_known(self, name: str) -> bool:
        """Whether the columns of all streams that a node depends on are known."""
        if name in self.graph.inputs:
            return self._schemas.is_known(self.graph.inputs[name])
        return all(map(self.is_known, self.graph.runners[name].inputs))

    def empty(self, name: str) -> pa.Table:
        """Return a node's columns without rows. They are a guess unless `is_known`."""
        if name not in self._empty:
            if runner := self.graph.runners.get(name):
                table = runner.empty(self, {one: self.empty(one) for one in runner.inputs})
            else:
                table = self._input(name) if self.is_known(name) else self._guessed(name)
            self._empty[name] = table
        return self._empty[name]

    def _input(self, name: str) -> pa.Table:
        return pa.Table.from_batches([], self._schemas.of(self.graph.inputs[name]))

    def _guessed(self, name: str) -> pa.Table:
        """Guess an input's columns, without those that the other side of a join provides."""
        stream = self.graph.inputs[name].stream
        streams = {node.stream: self._input(one) for one, node in self.graph.inputs.items()}
        while True:
            try:
                self.columns(self.graph.plan.query, streams)
            except QueryError as error:
                found = re.match(r'Ambiguous reference to column name "(.+?)"', error.message)
                if found and (column := spelled(found[1], streams[stream].column_names)):
                    streams[stream] = streams[stream].drop_columns(column)
                    continue
            return streams[stream]

    def columns(self, sql: str, tables: Tables) -> pa.Table:
        """Return the columns of a statement's result, without rows."""
        return self.graph.columns(sql, tuple((name, one.schema) for name, one in tables.items()))

    def conform(self, table: pa.Table, like: pa.Table) -> pa.Table:
        """Convert stored rows to columns that have been widened since. New columns are null."""
        if table.schema.equals(like.schema):
            return table
        columns = []
        for field in like.schema:
            column = table[field.name] if field.name in table.column_names else None
            if column is None or column.null_count == len(table):
                column = pa.nulls(len(table), field.type)
            elif column.type != field.type:
                column = self._cast(table.select([field.name]), like.select([field.name]))
            columns.append(column)
        return pa.Table.from_arrays(columns, schema=like.schema)

    def _cast(self, old: pa.Table, new: pa.Table) -> pa.ChunkedArray:
        """Convert one column. Inputs only widen, but a reference table can change in any way."""
        sql = 'SELECT cast_to_type(#1, (FROM "$new")) FROM "$old"'
        before, now = old[0].type, new[0].type
        with suppress(DataError):
            cast = self.run(sql, {"$old": old, "$new": new})
            may_narrow = not (pa.types.is_floating(now) or pa.types.is_nested(now))
            if (
                not may_narrow
                or self.run(sql, {"$old": cast, "$new": old[:0]})[0].cast(before) == old[0]
            ):
                return cast[0].cast(now)
        raise QueryError(
            f"stored values of type {before} do not fit {now}, which the query now computes",
            rewrite="If a reference table has changed, restore the former types of its columns.",
        )

    def shelf(self, name: str, like: pa.Table | Callable[[], pa.Table]) -> Shelf:
        """Return stored rows, which are read with the columns of `like` and `DUE`."""

        def conform(table: pa.Table) -> pa.Table:
            rows = self.conform(table.drop_columns(DUE), like() if callable(like) else like)
            return rows.append_column(DUE, table[DUE])

        return Shelf(self.step.store, name, conform)

    def frontier(self, name: str, column: str) -> int:
        """Return the value below which no future row of a node falls in a time column."""
        if runner := self.graph.runners.get(name):
            return runner.frontier(self, spelled(column, runner.node.times))
        return self.at_input(name, column, self.step.until)

    def at_input(self, name: str, column: str, moment: int) -> int:
        """Return an event time as an input's column holds it, which may be as a date."""
        return self.bound(Time(name, column), moment)

    def bound(self, time: Time, moment: int) -> int:
        """Apply `Time.bound`."""
        if not is_finite(moment):
            return AFTER_ALL if moment > 0 else BEFORE_ALL
        return int(moments(self.graph.applied(time.bound, self.kind(time), moment))[0])

    def limit(self, time: Time) -> int:
        """Return the least `Time.value` of any future row.

        It falls only with the watermark, as after a seek, even where `Time.bound` is not monotonic.
        """
        limit = self.bound(time, self.frontier(time.node, time.column))
        facts, name = self.step.store.facts, f"limit of {time.node}.{time.column}: {time.value}"
        until, former = facts.get(name, (BEFORE_ALL, BEFORE_ALL))
        if until <= self.step.until:
            limit = max(limit, former)
        facts[name] = self.step.until, limit
        return limit

    def values(self, time: Time, table: pa.Table) -> Integers:
        """Return `Time.value` for each row."""
        column = table[spelled(time.column, table.column_names)]
        return moments(self.graph.evaluate(time.value, column))

    def kind(self, time: Time) -> pa.DataType:
        """Return the type of `t`."""
        if self.is_known(time.node):
            schema = self.empty(time.node).schema
            if name := spelled(time.column, schema.names):
                return schema.field(name).type
        for origin in self.origins(time):
            return self.graph.applied(origin.value, self.kind(origin), 0).type
        return EVENT_TIME

    def origins(self, time: Time) -> tuple[Time, ...]:
        """Return what `t` is computed from: nothing, if it is a column of an input."""
        runner = self.graph.runners.get(time.node)
        times = runner.node.times if runner else {}
        return times.get(spelled(time.column, times), ())
