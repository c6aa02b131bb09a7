"""The Arrow types of the names in the header `conveyor-columns`."""

from __future__ import annotations

import re
from functools import lru_cache

import msgspec
import pyarrow as pa

HEADER = "conveyor-columns"
_DIGITS_MAX = 38
_WIDE_SCALE_MAX = 18
"""Leaves digits before the point in a decimal that is too wide for DuckDB."""
_TYPES = {
    "text": pa.string(),
    "integer": pa.int64(),
    "float": pa.float64(),
    "decimal": pa.decimal128(_DIGITS_MAX, 9),
    "boolean": pa.bool_(),
    "date": pa.date32(),
    "time": pa.time64("us"),
    "timestamp": pa.timestamp("us"),
    "timestamptz": pa.timestamp("us", "UTC"),
    "binary": pa.binary(),
    "json": pa.json_(),
    "uuid": pa.uuid(),
}


def column_type(name: str) -> pa.DataType | None:
    """Return the type with a name, or None if it is unknown."""
    if found := re.fullmatch(r"decimal\(\s*([1-9]\d{0,3})\s*,\s*(\d{1,4})\s*\)", name):
        precision, scale = map(int, found.groups())
        if precision > _DIGITS_MAX:
            precision, scale = _DIGITS_MAX, min(scale, _WIDE_SCALE_MAX)
        return pa.decimal128(precision, scale) if scale <= precision else None
    return _TYPES.get(name)


@lru_cache(maxsize=256)
def header_schema(header: bytes) -> pa.Schema:
    """Return the columns with a known type. A header that is empty or malformed has none."""
    try:
        names = msgspec.json.decode(header, type=dict[str, str])
    except msgspec.DecodeError:
        names = {}
    types = {column: column_type(name) for column, name in names.items()}
    return pa.schema({column: kind for column, kind in types.items() if kind is not None})
