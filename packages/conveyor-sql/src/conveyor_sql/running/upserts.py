"""Runs an aggregation without a window, and emits the new result of each group that changes.

Each group is one state entry, so a call reads and writes only the groups of its rows. The entry is
a JSON array of the partial results as SQL text, which DuckDB casts to their current types.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2b

import pyarrow as pa

from conveyor_sdk.state.backends.persistent_values import FOREVER
from conveyor_sdk.state.backends.state_table import Entry
from conveyor_sdk.tables.operators.base import AFTER_ALL
from conveyor_sql.errors import QueryError
from conveyor_sql.plan import Running
from conveyor_sql.running.flow import Flow
from conveyor_sql.running.names import quoted
from conveyor_sql.running.nodes import Runner, Tables

_PARTIALS, _NEW, _STORED, _KEY, _TEXT = "$partials", "$new partials", "$stored", "$key", "$text"
_KEY_CHARACTERS_MAX = 200
"""A longer key is hashed, because databases limit the size of an index entry."""


class RunningRunner(Runner[Running]):
    """Merges the partial results of each batch with the stored ones."""

    needs_time, upserts = False, True

    def __init__(self, node: Running) -> None:
        super().__init__(node, [node.input])

    def empty(self, flow: Flow, inputs: Tables) -> pa.Table:
        """See `Runner`."""
        partials = self.node.partials
        merged = flow.columns(partials.merge, {_PARTIALS: flow.columns(partials.start, inputs)})
        return flow.columns(partials.finish, {_PARTIALS: merged})

    def add(self, flow: Flow, source: str, table: pa.Table) -> None:
        """See `Runner`."""
        key = self._key(self._columns(flow).schema)
        new = flow.run(f"SELECT *, {key} FROM ({self.node.partials.start})", {source: table})
        merged = self._merged(flow, new[_KEY], new.drop_columns(_KEY))
        groups = zip(_entry_keys(merged[_KEY]), merged[_TEXT].to_pylist(), strict=True)
        flow.step.entries(self.node.name).put_all([Entry(k, 0, FOREVER, v) for k, v in groups])
        flow.step.store.facts["has entries"] = True
        self._emit(flow, merged)

    def advance(self, flow: Flow) -> None:
        """See `Runner`. Without GROUP BY, even an input without rows has a result."""
        step, source = flow.step, self.node.input
        has_ended = step.until == AFTER_ALL and not step.has_more
        if has_ended and not self.node.partials.keys and "has entries" not in step.store.facts:
            self.add(flow, source, flow.empty(source))

    def retry(self, flow: Flow, tables: Tables) -> None:
        """See `Runner`. It emits the groups' current results, which may have changed since."""
        self._emit(flow, self._merged(flow, tables[_KEY][_KEY], self._columns(flow)))

    def _emit(self, flow: Flow, merged: pa.Table) -> None:
        def finish(groups: pa.Table) -> None:
            flow.emit(self, flow.run(self.node.partials.finish, {_PARTIALS: groups}))

        for groups, error in flow.isolate(merged, finish):
            flow.set_aside(self, {_KEY: groups.select([_KEY])}, error, flow.step.until)

    def _merged(self, flow: Flow, keys: pa.ChunkedArray, new: pa.Table) -> pa.Table:
        """Merge partial results with those stored for `keys`, and add each group's entry."""
        entries = flow.step.entries(self.node.name).of_each(_entry_keys(keys))
        stored = pa.array([entry.value for entry in entries if entry], pa.large_string())
        names = list(map(quoted, new.column_names))
        decoded = [_cast(f"texts[{at}]", field) for at, field in enumerate(new.schema, 1)]
        sql = f"""
            WITH "{_PARTIALS}" AS (
                SELECT {", ".join(decoded)}
                FROM (SELECT from_json(text, '["VARCHAR"]') AS texts FROM "{_STORED}")
                LEFT JOIN "{_NEW}" ON false
                UNION ALL FROM "{_NEW}"
            )
            SELECT *, {self._key(new.schema)}, {_json_array(names)} AS "{_TEXT}"
            FROM ({self.node.partials.merge})
        """
        return flow.run(sql, {_STORED: pa.table({"text": stored}), _NEW: new})

    def _columns(self, flow: Flow) -> pa.Table:
        source = self.node.input
        return flow.columns(self.node.partials.start, {source: flow.empty(source)})

    def _key(self, schema: pa.Schema) -> str:
        parts = [_canonical(quoted(n), schema.field(n).type) for n in self.node.partials.keys]
        return f'{_json_array(parts)} AS "{_KEY}"'


def _cast(text: str, field: pa.Field) -> str:
    name = quoted(field.name)
    return name if pa.types.is_null(field.type) else f"cast_to_type({text}, {name}) AS {name}"


def _json_array(values: Sequence[str]) -> str:
    return f"json_array({', '.join(f'{value}::VARCHAR' for value in values)})::VARCHAR"


def _canonical(column: str, kind: pa.DataType) -> str:
    """Return an expression that has the same text for equal keys, also after their type widens."""
    if pa.types.is_nested(kind):
        raise QueryError(
            "an aggregation without a window cannot group by a list, a struct or a map; group by "
            "its fields, or cast it to VARCHAR"
        )
    if pa.types.is_floating(kind) or pa.types.is_decimal(kind):
        # Adding zero removes the sign of -0.0. The pattern removes that of NaN, and trailing zeros.
        number = f"({column}::DOUBLE + 0)" if pa.types.is_floating(kind) else column
        pattern = r"^-(nan)$|\.0*$|(\.\d*[1-9])0+$"
        return rf"regexp_replace({number}::VARCHAR, '{pattern}', '\1\2')"
    return f"normalized_interval({column})" if pa.types.is_interval(kind) else column


def _entry_keys(keys: pa.ChunkedArray) -> list[str]:
    return [
        key if len(key) <= _KEY_CHARACTERS_MAX else f'"{blake2b(key.encode()).hexdigest()}"'
        for key in keys.to_pylist()
    ]
