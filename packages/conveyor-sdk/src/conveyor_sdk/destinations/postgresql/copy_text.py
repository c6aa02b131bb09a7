"""Arrow columns as the CSV that `COPY` reads. The server parses each value for its column's type.

Arrow's CSV writer quotes every string and leaves a null unquoted, which is how `COPY` tells an
empty string from a null. Only binary, JSON and interval values pass through Python.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import NamedTuple

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import csv

from conveyor_sdk.destinations.formats.row_lines import json_of
from conveyor_sdk.destinations.formats.table_columns import (
    cast,
    python_values,
    reject_nanoseconds,
    with_items,
)

ROWS_AT_ONCE = 2048
"""The server parses one piece while the next is encoded."""
_INTEGERS = ("int2", "int4", "int8")
_JSON = ("json", "jsonb")
_WITHOUT_ZONE = ("timestamp", "date", "time")
_UTC = ("UTC", "Etc/UTC", "+00:00")


class Column(NamedTuple):
    """A column of a PostgreSQL table.

    Attributes:
        name: Its name.
        type: The name of its type in `pg_type`, or that of its elements if it is an array.
        is_array: Whether it is an array.
    """

    name: str
    type: str
    is_array: bool


def csv_pieces(arrays: Sequence[pa.Array]) -> Iterator[memoryview]:
    """Yield the CSV of arrays from `copyable`."""
    options = csv.WriteOptions(include_header=False, batch_size=ROWS_AT_ONCE)
    batch = pa.record_batch(list(arrays), names=[""] * len(arrays))
    for start in range(0, batch.num_rows, ROWS_AT_ONCE):
        piece = pa.BufferOutputStream()
        csv.write_csv(batch.slice(start, ROWS_AT_ONCE), piece, options)
        yield memoryview(piece.getvalue()).cast("B")


def copyable(array: pa.Array, column: Column) -> pa.Array:
    """Return a `plain` array in a type whose CSV form PostgreSQL reads as the same values.

    Raises:
        ValueError: The column would store another value.
    """
    kind, types, name = array.type, pa.types, column.name
    if column.is_array and types.is_list(kind):
        return _array_literals(array, column)
    if types.is_nested(kind):
        return _json(array, name)
    if column.type in _JSON and not (types.is_string(kind) or types.is_integer(kind)):
        return _json(array, name)
    reject_nanoseconds(array, name)
    if column.type in _INTEGERS and (types.is_floating(kind) or types.is_decimal(kind)):
        return cast(array, pa.int64(), name, "Round it, or change the column's type")
    if types.is_timestamp(kind) and kind.tz:
        if column.type in _WITHOUT_ZONE and kind.tz not in _UTC:
            raise ValueError(
                f"column {name!r} has the time zone {kind.tz}, which the type {column.type} cannot"
                " store. Convert it to UTC or remove the time zone, or use timestamptz"
            )
        return _joined(array.cast(pa.timestamp("us")).cast(pa.string()), "+00")
    if types.is_binary(kind):
        prefix = "" if column.type == "uuid" else "\\x"
        return _strings([None if one is None else prefix + one.hex() for one in array.to_pylist()])
    if types.is_duration(kind):
        counts = array.cast(pa.int64()).to_pylist()
        return _strings([None if one is None else f"{Decimal(one).scaleb(-6):f}" for one in counts])
    return array


def _json(array: pa.Array, name: str) -> pa.Array:
    values = python_values(array, name)
    return _strings([None if one is None else json_of(one, name) for one in values])


def _array_literals(array: pa.ListArray, column: Column) -> pa.Array:
    def literals(items: pa.Array) -> pa.Array:
        if pa.types.is_list(items.type) and column.type not in _JSON:
            return _array_literals(items, column).fill_null("NULL")
        texts = copyable(items, column._replace(is_array=False)).cast(pa.string())
        escaped = pc.replace_substring(pc.replace_substring(texts, "\\", "\\\\"), '"', '\\"')
        return _joined('"', escaped, '"').fill_null("NULL")

    return _joined("{", pc.binary_join(with_items(array, literals), ","), "}")


def _joined(*parts: pa.Array | str) -> pa.Array:
    return pc.binary_join_element_wise(*parts, "")


def _strings(values: Sequence[str | None]) -> pa.Array:
    return pa.array(values, pa.string())
