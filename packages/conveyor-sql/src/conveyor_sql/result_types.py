"""Converts the types that only DuckDB knows to those that downstream stages read.

HUGEINT, the type of any sum of integers, becomes BIGINT, because a decimal would be a string in
JSON and SQLite. UNION and VARIANT become JSON. INTERVAL, ENUM, BIT, BIGNUM and TIMETZ become
DuckDB's text, which casts back without loss.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from conveyor_sdk.tables.casts import leaves
from conveyor_sdk.tables.nested_types import inner_types, retyped
from conveyor_sql.errors import DataError

Cast = Callable[[pa.Table, pa.DataType], pa.ChunkedArray]
"""Casts the only column of a table in DuckDB."""

_DAY = {"us": 86_400 * 10**6, "ns": 86_400 * 10**9}
_HUGEINT = pa.opaque(pa.binary(16), "hugeint", "DuckDB")


def with_plain_booleans(table: pa.Table) -> pa.Table:
    """Replace DuckDB's one-byte booleans, on which Arrow cannot compute."""
    for place, field in enumerate(table.schema):
        if (kind := retyped(field.type, _plain_boolean)) != field.type:
            table = table.set_column(place, field.name, table.column(place).cast(kind))
    return table


def exported(table: pa.Table, cast: Cast) -> pa.Table:
    """Convert a result. A column's new type never depends on its values."""
    for place, field in enumerate(table.schema):
        if any(map(pa.types.is_temporal, inner_types(field.type))):
            for values, _ in leaves(table.column(place), table.column(place)):
                _check_times(field.name, values)
        kind = pa.json_() if _has_mixed_types(field) else retyped(field.type, _portable)
        if kind == field.type:
            continue
        column = _narrowed(table.column(place)) if field.type == _HUGEINT else None
        try:
            column = cast(table.select([place]), kind) if column is None else column
        except DataError as error:
            reason = str(error).partition(" when casting from")[0]
            raise DataError(
                f"result column {field.name!r}: {reason}; cast it to DECIMAL(38, 0) or VARCHAR"
            ) from None
        table = table.set_column(place, field.name, column)
    names = distinct_names(table.column_names)
    return table if names == table.column_names else table.rename_columns(names)


def _check_times(name: str, times: pa.Array | pa.ChunkedArray) -> None:
    """Arrow has neither infinite times nor 24:00, and would take DuckDB's for other times."""
    if pa.types.is_time64(times.type) and pc.max(times).value == _DAY[times.type.unit]:
        raise DataError(f"result column {name!r} has the time 24:00; cast it to VARCHAR")
    if not (pa.types.is_timestamp(times.type) or pa.types.is_date32(times.type)):
        return
    infinity = (1 << times.type.bit_width - 1) - 1
    if any(end.value in (infinity, -infinity) for end in pc.min_max(times).values()):
        raise DataError(
            f"result column {name!r} has an infinite time; replace it with NULL or a finite one"
        )


def _plain_boolean(kind: pa.DataType) -> pa.DataType:
    return pa.bool_() if isinstance(kind, pa.Bool8Type) else kind


def _portable(kind: pa.DataType) -> pa.DataType:
    if isinstance(kind, pa.OpaqueType):
        return pa.int64() if kind.type_name.endswith("hugeint") else pa.string()
    return pa.string() if pa.types.is_interval(kind) or pa.types.is_dictionary(kind) else kind


def _has_mixed_types(field: pa.Field) -> bool:
    kind = field.type
    return (
        pa.types.is_union(kind)
        or b"arrow.parquet.variant" in (field.metadata or {}).values()
        or any(_has_mixed_types(kind.field(place)) for place in range(kind.num_fields))
    )


def _narrowed(column: pa.ChunkedArray) -> pa.Array | None:
    """Convert HUGEINT without the cost of a query, if all values fit in 64 bits."""
    if not len(column):
        return pa.array([], pa.int64())
    values = column.combine_chunks()
    words = np.frombuffer(values.buffers()[1], np.int64, 2 * len(values), 16 * values.offset)
    low, high, nulls = words[::2], words[1::2], values.is_null().to_numpy(zero_copy_only=False)
    return pa.array(low, mask=nulls) if ((high == low >> 63) | nulls).all() else None


def distinct_names(names: list[str]) -> list[str]:
    """Rename repeated columns to `id_1`, `id_2` and so on, as DuckDB does in a table or file."""
    taken: dict[str, str] = {}
    for name in names:
        unique, number = name, 0
        while unique.lower() in taken:
            number += 1
            unique = f"{name}_{number}"
        taken[unique.lower()] = unique
    return list(taken.values())
