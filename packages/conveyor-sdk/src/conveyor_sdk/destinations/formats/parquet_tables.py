"""Tables as Parquet, under the type rules of single rows (`parquet_rows.py`).

Importing this module requires pyarrow.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import groupby
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import parquet

from conveyor_sdk.destinations.formats.parquet_rows import SMALL_INTEGER, scalar_types
from conveyor_sdk.destinations.formats.table_columns import (
    cast,
    columns_of,
    map_entries,
    reject_nanoseconds,
    widened,
    with_fields,
    with_items,
)

_NAMES = {kind: name for name, kind in scalar_types().items()}
_EXACT_IN_DOUBLE = 2**53


def typed_table(table: object, known: Mapping[str, Any]) -> tuple[pa.Table | None, dict[str, Any]]:
    """Return a table in the types that Parquet objects have, and those types; None if it is empty.

    Args:
        table: The handler's table.
        known: The types so far. A column of nulls fits any of them.

    Raises:
        ValueError: A value does not fit its type.
    """
    arrays = {
        name: pa.nulls(len(array))
        if array.null_count == len(array) and known.get(name) is not None
        else _stored(array, name)
        for name, array in columns_of(table).items()
    }
    types = {name: _type_of(array) for name, array in arrays.items()}
    return pa.table(arrays) if arrays else None, types


def _stored(array: pa.Array, path: str) -> pa.Array:
    kind, types = array.type, pa.types
    if types.is_struct(kind):
        if not kind.num_fields:  # Parquet has no empty struct
            return pa.nulls(len(array))
        return with_fields(array, lambda name, one: _stored(one, f"{path}.{name}"))
    if types.is_map(kind):
        return _stored(map_entries(array), path)
    if types.is_list(kind):
        return with_items(array, lambda one: _stored(one, path))
    reject_nanoseconds(array, path)
    if types.is_integer(kind):
        return cast(array, pa.int64(), path, "Cast it to a decimal or a string")
    if types.is_floating(kind):
        return array.cast(pa.float64())
    if types.is_decimal(kind):
        return cast(array, scalar_types()["decimal"], path, "Round it, or cast it to a string")
    if types.is_timestamp(kind) and kind.tz:
        return array.cast(pa.timestamp("us", "UTC"))
    return array


def _type_of(array: pa.Array) -> Any:
    kind = array.type
    if pa.types.is_struct(kind):
        return {one.name: _type_of(part) for one, part in zip(kind, array.flatten(), strict=True)}
    if pa.types.is_list(kind):
        return [_type_of(array.flatten())]
    if kind == pa.int64():
        bounds = pc.min_max(array).as_py().values()
        if all(abs(one or 0) <= _EXACT_IN_DOUBLE for one in bounds):
            return SMALL_INTEGER
    return _NAMES[kind]


def _arrow_type(kind: Any) -> pa.DataType:
    if isinstance(kind, dict):
        return pa.struct({key: _arrow_type(one) for key, one in kind.items()})
    return pa.list_(_arrow_type(kind[0])) if isinstance(kind, list) else scalar_types()[kind]


def parquet_of(
    parts: Sequence[Any], columns: Mapping[str, Any], *, is_temporary: bool = False
) -> bytes:
    """Return a Parquet file.

    Args:
        parts: Rows from `parquet_rows.typed` and tables from `typed_table`, in order.
        columns: Their settled column types.
        is_temporary: Whether to omit dictionaries and statistics, which take most of the time.
    """
    schema = pa.schema(_arrow_type(columns))
    tables = []
    for is_row, some in groupby(parts, lambda one: isinstance(one, dict)):
        if is_row:
            tables.append(pa.Table.from_pylist(list(some), schema))
        else:
            tables += [_with_schema(one, schema) for one in some]
    file = pa.BufferOutputStream()
    parquet.write_table(
        pa.concat_tables(tables),
        file,
        use_dictionary=not is_temporary,
        write_statistics=not is_temporary,
    )
    return bytes(file.getvalue())


def _with_schema(table: pa.Table, schema: pa.Schema) -> pa.Table:
    known = {name: table[name].chunk(0) for name in table.column_names}
    arrays = [widened(known.get(one.name), one.type, table.num_rows) for one in schema]
    return pa.Table.from_arrays(arrays, schema=schema)
