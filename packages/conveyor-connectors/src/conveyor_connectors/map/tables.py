"""Runs the steps on tables.

Conversions and expressions are the same Python functions as for records, so the results cannot
differ. Each is called once per distinct input, and Arrow spreads the results over the rows.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import UTC
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from conveyor_connectors.map.expressions import Expression
from conveyor_connectors.map.records import RecordMapper
from conveyor_connectors.map.steps import Step
from conveyor_connectors.shared.casts import Cast
from conveyor_connectors.shared.change_records import OPERATION
from conveyor_sdk import Partial, Record, Reject
from conveyor_sdk.handlers.tabular.bad_rows import SAMPLE_ROWS, TableRejected
from conveyor_sdk.handlers.tabular.batches import Batch
from conveyor_sdk.tables import Keyed
from conveyor_sdk.tables.row_metadata import Columns, lost_time, with_lost_time

CACHED_RESULTS_MAX = 20_000
CACHED_TEXT_MAX = 100
_ARROW_TYPES = {
    "integer": pa.int64(),
    "float": pa.float64(),
    "boolean": pa.bool_(),
    "text": pa.string(),
    "date": pa.date32(),
    "timestamptz": pa.timestamp("us", "UTC"),
}
_TIME = Cast(type="time")

Results = dict[tuple[Any, ...], Any]


class TableMapper:
    """Applies steps for which `work_on_tables` holds, in the service `name`."""

    def __init__(self, steps: Sequence[Step], name: str) -> None:
        self._steps, self._name = steps, name
        self._headers_after = RecordMapper(steps).headers_after
        self._caches: dict[tuple[object, ...], Results] = {}

    def apply(self, batch: Batch) -> pa.Table | Keyed | Record[Any]:
        """Return the output for a table.

        Raises:
            Partial: A step fails for some rows.
            TableRejected: A column is missing, or a step fails for every row.
        """
        result, first = self._mapped(batch), batch.first
        if OPERATION not in first.headers:
            return result
        moment = first.event_time.ToDatetime(UTC) if first.HasField("event_time") else None
        return Record(result, first.key, first.type, self._headers_after(first.headers), moment)

    def _mapped(self, batch: Batch) -> pa.Table | Keyed:
        run = _Run(batch, self._caches)
        for number, step in enumerate(self._steps, 1):
            try:
                run.apply(step, f"step {number} ({step.operation})")
            except (ValueError, OverflowError, pa.ArrowException) as error:
                raise TableRejected(f"{run.step_name}: {error}") from None
        if len(run.failures) == len(batch) > SAMPLE_ROWS:
            raise TableRejected(f"every row failed, the first at {run.failures[0].reason}")
        if run.failures:
            raise Partial(run.failures)
        if run.names == batch.columns:
            return run.table
        key, event_time = (one if one in run.table.schema.names else "" for one in run.names)
        lost_by = self._name if batch.columns.event_time else lost_time(batch.received)
        return Keyed(with_lost_time(run.table, "" if event_time else lost_by), key, event_time)


class _Run:
    """One table on its way through the steps."""

    def __init__(self, batch: Batch, caches: dict[tuple[object, ...], Results]) -> None:
        self.table, self.names = batch.table, batch.columns
        self.failures: dict[int, Reject] = {}
        self.step_name = ""
        self._rows = np.arange(len(batch))
        """The index in the input of each remaining row."""
        self._caches = caches

    def apply(self, step: Step, name: str) -> None:
        self.step_name, columns, failed = name, self.table.column_names, len(self.failures)
        found = [field for field in step.inputs if field in columns]
        if step.missing == "reject" and len(found) < len(step.inputs):
            raise step.lacks(next(one for one in step.inputs if one not in found), columns)
        if step.select is not None or step.drop is not None:
            self.table = self.table.select(found) if step.select else self.table.drop_columns(found)
        elif step.rename is not None:
            self._rename(step.rename)
        elif step.filter is not None:
            condition = step.expressions[""]
            self._keep(self._evaluated("", condition, condition.holds, pa.bool_()).fill_null(False))
        elif step.assign is not None:
            self._put({f: self._evaluated(f, e, e.evaluate) for f, e in step.expressions.items()})
        elif step.key is not None:
            self.names = self.names._replace(key=step.key if found else self.names.key)
        elif step.event_time is not None and found:
            self._converted(step.event_time, _TIME)
            self.names = self.names._replace(event_time=step.event_time)
        else:
            self._put({field: self._converted(field, step.conversions[field]) for field in found})
        if len(self.failures) > failed:
            self._keep(pa.array(~np.isin(self._rows, list(self.failures))))

    def _rename(self, new: dict[str, str]) -> None:
        names = [new.get(name, name) for name in self.table.column_names]
        for name in {name for name in names if names.count(name) > 1}:
            raise ValueError(f"the field {name!r} already exists; drop it first")
        metadata = self.table.schema.metadata
        self.table = self.table.rename_columns(names).replace_schema_metadata(metadata)
        self.names = Columns(*(new.get(name, name) for name in self.names))

    def _keep(self, mask: pa.Array) -> None:
        self.table = self.table.filter(mask)
        self._rows = self._rows[mask.to_numpy(zero_copy_only=False)]

    def _put(self, columns: dict[str, pa.Array]) -> None:
        for name, column in columns.items():
            if (index := self.table.schema.get_field_index(name)) < 0:
                self.table = self.table.append_column(name, column)
            else:
                self.table = self.table.set_column(index, name, column)

    def _converted(self, field: str, conversion: Any) -> pa.Array:
        kind = pa.string()
        if isinstance(conversion, Cast):
            digits = conversion.digits
            kind = pa.decimal128(*digits) if digits else _ARROW_TYPES[conversion.column_type]

        def convert(row: dict[str, Any]) -> Any:
            try:
                return conversion.convert(row[field])
            except ValueError as error:
                raise ValueError(f"field {field!r}: {error}") from None

        return self._computed(field, [field], convert, kind)

    def _evaluated(
        self, name: str, expression: Expression, function: Callable[[Any], Any], kind: Any = None
    ) -> pa.Array:
        used = expression.fields
        fields = [one for one in self.table.column_names if used is None or one in used]
        return self._computed(name, fields, function, kind)

    def _computed(
        self, name: str, fields: list[str], function: Callable[[Any], Any], kind: Any
    ) -> pa.Array:
        """Return the function's result for each row. It is null for a row that fails."""
        inputs = self.table.select(fields)
        groups, firsts = _groups(inputs, len(self._rows))
        columns = [column.take(firsts).to_pylist() for column in inputs.columns]
        cache = self._cache(name, inputs.schema)
        results, errors = [], {}
        for group, values in enumerate(zip(*columns, strict=True) if fields else [()]):
            if cache is not None and values in cache:
                results.append(cache[values])
                continue
            try:
                results.append(function(dict(zip(fields, values, strict=True))))
            except ValueError as error:
                results.append(None)
                errors[group] = Reject(f"{self.step_name}: {error}")
                continue
            if cache is not None and len(cache) < CACHED_RESULTS_MAX and all(map(_is_key, values)):
                cache[values] = results[-1]
        if errors:
            for row in np.flatnonzero(np.isin(groups, list(errors))):
                self.failures.setdefault(int(self._rows[row]), errors[groups[row]])
        return pa.array(results, kind).take(groups)

    def _cache(self, name: str, schema: pa.Schema) -> Results | None:
        """Return the results of earlier tables, unless the values cannot be dictionary keys."""
        if any(pa.types.is_nested(kind) for kind in schema.types):
            return None
        if len(self._caches) > 1_000:  # The schemas keep changing.
            self._caches.clear()
        return self._caches.setdefault((self.step_name, name, *schema.names, *schema.types), {})


def _is_key(value: Any) -> bool:
    """Whether a value is small and equals only itself, unlike `-0.0` or a repeated local time."""
    if isinstance(value, str | bytes):
        return len(value) <= CACHED_TEXT_MAX
    return value is None or isinstance(value, int) or (isinstance(value, float) and value != 0)


def _groups(inputs: pa.Table, count: int) -> tuple[Any, Any]:
    """Number the distinct rows. Return each row's number, and one row for each number."""
    groups = np.zeros(count, np.int64)
    for place, column in enumerate(inputs.columns):
        if pa.types.is_dictionary(column.type):
            column = column.cast(column.type.value_type)  # noqa: PLW2901
        try:
            encoded = pc.dictionary_encode(column.combine_chunks(), null_encoding="encode")
        except pa.ArrowNotImplementedError:  # A nested type.
            return np.arange(count), np.arange(count)
        indexes = encoded.indices.to_numpy().astype(np.int64)
        if place:
            combined = pa.array(groups * len(encoded.dictionary) + indexes)
            indexes = combined.dictionary_encode().indices.to_numpy().astype(np.int64)
        groups = indexes
    rows = np.empty(int(groups.max(initial=-1)) + 1, np.int64)
    rows[groups] = np.arange(count)
    return groups, rows
