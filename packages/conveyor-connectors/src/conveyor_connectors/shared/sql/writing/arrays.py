"""Arrow columns: their types, the check that they fit, and the forms that drivers take."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from datetime import datetime
from decimal import Decimal
from functools import lru_cache
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from conveyor_connectors.shared.sql.schema import Column, Table
from conveyor_sdk.destinations.formats.table_columns import python_values
from conveyor_sdk.tables.casts import checked_cast

_TYPES = {
    "integer": pa.int64(),
    "float": pa.float64(),
    "boolean": pa.bool_(),
    "date": pa.date32(),
    "time": pa.time64("us"),
    "timestamp": pa.timestamp("us"),
    "timestamptz": pa.timestamp("us", "UTC"),
    "binary": pa.binary(),
}
_UUID = "^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$"
_PARSED = ("integer", "float", "decimal", "date", "timestamp", "timestamptz")
"""The kinds that Arrow may parse from text, with the checks in `fitted`."""


def portable_type(kind: pa.DataType) -> str:
    """Return the type of the column for an Arrow type, or nothing if it holds only nulls."""
    types = pa.types
    if isinstance(kind, pa.BaseExtensionType):
        known = {"arrow.uuid": "uuid", "arrow.json": "json", "arrow.bool8": "boolean"}
        return known.get(kind.extension_name) or portable_type(kind.storage_type)
    if types.is_dictionary(kind) or types.is_run_end_encoded(kind):
        return portable_type(kind.value_type)
    return "json" if types.is_nested(kind) else _scalar_type(kind)


@lru_cache(maxsize=256)
def _scalar_type(kind: pa.DataType) -> str:
    types = pa.types
    if types.is_decimal(kind):
        is_plain = 0 <= kind.scale <= kind.precision
        return f"decimal({kind.precision},{kind.scale})" if is_plain else "decimal"
    if types.is_timestamp(kind):
        return "timestamptz" if kind.tz else "timestamp"
    tests = {
        "": types.is_null,
        "decimal(20,0)": types.is_uint64,
        "decimal(28,9)": types.is_duration,
        "integer": types.is_integer,
        "float": types.is_floating,
        "boolean": types.is_boolean,
        "date": types.is_date,
        "time": types.is_time,
        "binary": lambda one: "binary" in str(one),
    }
    return next((name for name, test in tests.items() if test(kind)), "text")


def fitted(array: pa.Array, column: Column) -> pa.Array | None:
    """Return a `plain` array for a column, or None if its values must be checked one by one."""
    kind, given = column.kind, portable_type(array.type).partition("(")[0]
    if given == "text" and kind in ("text", "other", "verbatim"):
        data = array.buffers()[2]
        return array if data is None or np.frombuffer(data, np.uint8).all() else None
    if given == "text" and kind == "uuid":
        return array if pc.all(pc.match_substring_regex(array, _UUID)).as_py() else None
    is_widened = given == "integer" and kind == "float"
    is_cast = given == kind or is_widened or (given == "text" and kind in _PARSED)
    is_rounded = kind.startswith("time") and column.scale is not None and column.scale < 6
    if not is_cast or is_rounded or (target := _exact_type(array.type, column)) is None:
        return None
    try:
        result = array if array.type == target else checked_cast(array, target)
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError):
        return None
    is_parsed_time = given == "text" and pa.types.is_temporal(target)
    if is_parsed_time and pc.any(pc.starts_with(array, "000")).as_py():
        return None  # Arrow also parses the year 0, or reaches it through an offset.
    return result


def _exact_type(given: pa.DataType, column: Column) -> pa.DataType | None:
    """Return a type into which Arrow casts only the values that the column can store."""
    if column.kind == "integer":
        name = f"{'u' * column.is_unsigned}int{column.bits}"
        return getattr(pa, name)() if hasattr(pa, name) else None
    if column.kind == "float" and given == pa.float32() and column.bits == 32:
        return given
    if column.kind != "decimal":
        return _TYPES.get(column.kind)
    if column.bits == 53 or pa.types.is_duration(given):
        return None
    if column.precision is None:
        return given if pa.types.is_decimal128(given) else None
    is_plain = 0 <= (column.scale or 0) <= column.precision <= 38
    return pa.decimal128(column.precision, column.scale or 0) if is_plain else None


def listed(values: Any, name: str = "") -> list[Any]:
    """Return a column's values as Python objects, without losing nanoseconds."""
    if isinstance(values, list):
        return values
    if pa.types.is_duration(values.type):
        digits = 9 if values.type.unit == "ns" else 6
        counts = values.cast(pa.int64()).to_pylist()
        return [None if one is None else Decimal(one).scaleb(-digits) for one in counts]
    if getattr(values.type, "unit", "") == "ns":
        values = values.cast(pa.string())
    return python_values(values, name)


def arrow_table(table: Table, columns: Mapping[str, Any]) -> pa.Table:
    """Return converted columns as an Arrow table. Wide numbers are text."""
    arrays = {}
    for name, values in columns.items():
        column = table.columns[name]
        if not isinstance(values, list):
            arrays[name] = values
        elif column.portable_type.startswith("decimal"):
            texts = [None if one is None else f"{Decimal(one):f}" for one in values]
            arrays[name] = pa.array(texts, pa.string())
        else:
            arrays[name] = pa.array(values, _TYPES.get(column.kind, pa.string()))
    return pa.table(arrays)


_TEXT_FORMS: dict[str, Callable[[Any], object]] = {
    **dict.fromkeys(("date", "time", "timestamp", "timestamptz"), lambda one: one.isoformat()),
    "decimal": "{:f}".format,
}
_NATIVE_FORMS: dict[str, Callable[[datetime], object]] = {
    "timestamptz": lambda one: one.replace(tzinfo=None)
}


def plain_rows(
    table: Table, columns: Mapping[str, Any], *, as_text: bool = True
) -> Iterator[tuple[Any, ...]]:
    """Return converted columns as rows. With `as_text`, times and decimals are strings."""
    lists = []
    for name, given in columns.items():
        form = (_TEXT_FORMS if as_text else _NATIVE_FORMS).get(table.columns[name].kind)
        values = listed(given, name)
        lists.append([None if one is None else form(one) for one in values] if form else values)
    return zip(*lists, strict=True)
