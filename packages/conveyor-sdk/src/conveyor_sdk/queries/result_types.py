"""Converts the types that only DuckDB knows to those that downstream stages read."""

from __future__ import annotations

from collections.abc import Callable

import pyarrow as pa

from conveyor_sdk.queries.errors import DataError
from conveyor_sdk.tables.nested_types import retyped

Cast = Callable[[pa.Table, pa.DataType], pa.ChunkedArray]
"""Casts the only column of a table in DuckDB."""


def with_plain_booleans(table: pa.Table) -> pa.Table:
    """Replace DuckDB's one-byte booleans, on which Arrow cannot compute."""
    for place, field in enumerate(table.schema):
        if (kind := retyped(field.type, _plain_boolean)) != field.type:
            table = table.set_column(place, field.name, table.column(place).cast(kind))
    return table


def exported(table: pa.Table, cast: Cast) -> pa.Table:
    """Convert a result. A column's new type never depends on its values."""
    for place, field in enumerate(table.schema):
        if (kind := retyped(field.type, _portable)) != field.type:
            try:
                table = table.set_column(place, field.name, cast(table.select([place]), kind))
            except DataError as error:
                raise DataError(f"column {field.name!r}: {error}") from None
    return table


def _plain_boolean(kind: pa.DataType) -> pa.DataType:
    return pa.bool_() if isinstance(kind, pa.Bool8Type) else kind


def _portable(kind: pa.DataType) -> pa.DataType:
    if isinstance(kind, pa.OpaqueType):
        return pa.int64() if kind.type_name.endswith("hugeint") else pa.string()
    return kind
