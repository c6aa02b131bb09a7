"""Fits a table to the columns of a Delta table, under the rules of single rows (`row_values.py`).

A column is used as it is if Arrow can convert it to the stored type without changing a value.
Otherwise each of its values goes through the rules, which also supply the error messages.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, TypeAlias

import pyarrow as pa

from conveyor_sdk.destinations.delta.column_types import (
    Field,
    List,
    Scalar,
    Struct,
    arrow_field,
    struct_of,
)
from conveyor_sdk.destinations.delta.row_values import DEPTH_MAX, column_name, fit_value
from conveyor_sdk.destinations.delta.scalars import converter_for
from conveyor_sdk.destinations.formats.table_columns import (
    columns_of,
    python_values,
    reject_nanoseconds,
    widened,
)

Values: TypeAlias = pa.Array | list[Any]


class FittedTable:
    """The values of a table by column. They are converted once the columns' types are final."""

    def __init__(self, values: Mapping[str, Values]) -> None:
        self.values = values
        self.count = len(next(iter(values.values()), ()))

    def distinct(self, name: str) -> list[Any]:
        """Return the values of a column, possibly without repetitions."""
        values = self.values.get(name, [None])
        if isinstance(values, list):
            return values
        return python_values(values if pa.types.is_nested(values.type) else values.unique(), name)

    def has_value(self, name: str) -> bool:
        """Whether a column has a value other than null."""
        return any(one is not None for one in self.distinct(name))

    def with_schema(self, schema: pa.Schema) -> pa.Table:
        """Return the table in the final types."""
        arrays = [
            pa.array(values, one.type)
            if isinstance(values := self.values.get(one.name), list)
            else widened(values, one.type, self.count)
            for one in schema
        ]
        return pa.Table.from_arrays(arrays, schema=schema)


def fit_table(columns: Struct, table: object) -> tuple[FittedTable, Struct]:
    """Return the values of a table, and the columns.

    Raises:
        ValueError: A value does not fit its column.
    """
    values: dict[str, Values] = {}
    for given, array in columns_of(table).items():
        name = column_name(columns, given)
        if name in values:
            raise ValueError(f"the table has column {name!r} twice; column names ignore case")
        known = columns.fields.get(name, Field())
        field = _new_field(array.type, name) if known.type is None else known
        values[name], field = _fit_column(field, array, name)
        if field is not known or name not in columns.fields:
            columns = Struct({**columns.fields, name: field})
    for name in columns.required if values else ():
        if name not in values:
            fit_value(columns.fields[name], None, name)
    return FittedTable(values), columns


def _new_field(kind: pa.DataType, name: str) -> Field:
    """Return the nearest type that Delta has, or leave the type to the values."""
    return struct_of([pa.field(name, kind)]).fields[name] if _is_storable(kind, 1) else Field()


def _is_storable(kind: pa.DataType, depth: int) -> bool:
    types = pa.types
    if depth > DEPTH_MAX:
        return False
    if types.is_map(kind):
        return _is_storable(kind.key_type, DEPTH_MAX) and _is_storable(kind.item_type, depth + 1)
    if types.is_struct(kind) or types.is_list(kind):
        parts = [kind.field(place) for place in range(kind.num_fields)]
        names = {one.name.lower() for one in parts}
        return 0 < len(parts) == len(names) and all(_is_storable(p.type, depth + 1) for p in parts)
    if types.is_decimal(kind):
        return bool(types.is_decimal128(kind) and 0 <= kind.scale <= kind.precision)
    if types.is_temporal(kind):
        return bool(types.is_timestamp(kind) or types.is_date(kind))
    return not (types.is_null(kind) or types.is_nested(kind))


def _fit_column(field: Field, array: pa.Array, name: str) -> tuple[Values, Field]:
    reject_nanoseconds(array, name)
    if (field.nullable or not array.null_count) and _is_castable(array.type, field):
        stored = arrow_field(name, field)
        assert stored is not None
        with suppress(pa.ArrowInvalid):
            return widened(array, stored.type, len(array)), field
    values = []
    for one in python_values(array, name):
        value, field = fit_value(field, one, name)
        values.append(value)
    return values, field


def _is_castable(kind: pa.DataType, field: Field) -> bool:
    """Whether Arrow's checked cast accepts only what the rules accept, with the same result."""
    types = pa.types
    match field.type:
        case Scalar(stored, convert, may_widen=False) if convert is converter_for(stored):
            if types.is_timestamp(kind) and types.is_timestamp(stored):
                return bool(kind.unit == "us" and bool(kind.tz) == bool(stored.tz))
            if stored == pa.float64():
                return bool(types.is_floating(kind))
            alike = (types.is_integer, types.is_decimal)
            return kind == stored or any(test(kind) and test(stored) for test in alike)
        case List(item) if types.is_list(kind):
            return item.nullable and _is_castable(kind.value_type, item)
        case Struct() as struct if types.is_struct(kind) and not struct.required:
            return all(
                one.name in struct.fields and _is_castable(one.type, struct.fields[one.name])
                for one in kind
            )
    return False
