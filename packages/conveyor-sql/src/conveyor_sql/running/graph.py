"""The runners of a plan, and what a process caches for them between calls."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Any

import pyarrow as pa

from conveyor_sdk.tables.row_metadata import Columns
from conveyor_sql.errors import DataError, QueryError
from conveyor_sql.plan import (
    Input,
    Joined,
    Node,
    Plan,
    Rowwise,
    Running,
    Sessions,
    Windowed,
)
from conveyor_sql.result_types import distinct_names
from conveyor_sql.running.joined import JoinedRunner
from conveyor_sql.running.names import spelled
from conveyor_sql.running.nodes import RowwiseRunner, Runner, Tables
from conveyor_sql.running.sessions import SessionsRunner
from conveyor_sql.running.times import from_moments, is_event_time
from conveyor_sql.running.upserts import RunningRunner
from conveyor_sql.running.windowed import WindowedRunner
from conveyor_sql.sandbox import Sandbox

RUNNERS: dict[type[Node], Callable[[Any], Runner[Node]]] = {
    Rowwise: RowwiseRunner,
    Joined: JoinedRunner,
    Windowed: WindowedRunner,
    Sessions: SessionsRunner,
    Running: RunningRunner,
}
_CACHED_RESULTS = 256


class Graph:
    """A plan that is ready to run.

    Attributes:
        inputs: The input nodes, by name.
        runners: The runners of the other nodes, by name, each after those that it reads.
        result: The name of the last node.
        keeps_state: Whether any node does.
    """

    def __init__(self, plan: Plan, sandbox: Sandbox, max_window_bytes: int) -> None:
        self.plan, self.sandbox, self.max_window_bytes = plan, sandbox, max_window_bytes
        self.inputs = {node.name: node for node in plan.nodes if isinstance(node, Input)}
        self.runners = {n.name: RUNNERS[type(n)](n) for n in plan.nodes if not isinstance(n, Input)}
        self.result = plan.nodes[-1].name
        self.keeps_state = any(runner.keeps_state for runner in self.runners.values())
        self.columns = lru_cache(_CACHED_RESULTS)(self._columns)
        self.applied = lru_cache(_CACHED_RESULTS)(self._applied)

    def readers(self, name: str) -> list[Runner[Node]]:
        """Return the runners that read a node."""
        return [runner for runner in self.runners.values() if name in runner.inputs]

    def has_upserts(self, name: str) -> bool:
        """Whether a node's results replace earlier ones."""
        runner = self.runners.get(name)
        return runner is not None and (runner.upserts or any(map(self.has_upserts, runner.inputs)))

    def run(self, sql: str, tables: Tables) -> pa.Table:
        """Run a node's SQL. As in a subquery, a second column `x` becomes `x_1`."""
        table = self.sandbox.run(sql, tables)
        names = distinct_names(table.column_names)
        return table if names == table.column_names else table.rename_columns(names)

    def output_columns(self, results: pa.Schema, inherited: Columns) -> Columns:
        """Return the key and event-time columns of results: the plan's, or else the input's."""
        key = spelled(self.plan.key or inherited.key, results.names)
        time = spelled(self.plan.event_time or inherited.event_time, results.names)
        return Columns(key, time if time and is_event_time(results.field(time).type) else "")

    def evaluate(self, expression: str, values: pa.Array | pa.ChunkedArray) -> pa.ChunkedArray:
        """Evaluate an expression in `t` for each value."""
        table, name = pa.table({"t": values}), f"${values.type}"
        if expression != "t":
            table = self.sandbox.run(f'SELECT {expression} FROM "{name}"', {name: table})
        return table[0]

    def _applied(self, expression: str, kind: pa.DataType, moment: int) -> pa.ChunkedArray:
        return self.evaluate(expression, from_moments([moment], kind))

    def _columns(self, sql: str, schemas: tuple[tuple[str, pa.Schema], ...]) -> pa.Table:
        try:
            tables = {name: pa.Table.from_batches([], schema) for name, schema in schemas}
            return self.run(sql, tables).slice(0, 0)
        except DataError as error:  # Without rows, only a constant can be at fault.
            raise QueryError(str(error)) from None
