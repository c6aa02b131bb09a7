"""A fast path for flat JSON lines: a compiled loop finds the values, and Arrow casts them.

It gives the table that Arrow's JSON parser would give, or declines the whole block.
"""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from conveyor_sdk.carrier import native
from conveyor_sdk.readers.line_arrays import line_array
from conveyor_sdk.readers.row_offsets import Offsets

_KINDS = {pa.string(): b"s", pa.int64(): b"n", pa.float64(): b"n", pa.bool_(): b"b"}
_NAME_BYTES_MAX = 255
_COLUMNS_MAX = 100
"""The loop searches the columns one by one."""


def flat_table(
    data: bytes, lines: int, schema: pa.Schema, *, skips_others: bool
) -> pa.Table | None:
    """Return a row for each of the `lines` in `data`, or None if they need the general parser."""
    if not 0 < len(schema) <= min(_COLUMNS_MAX, len(data) // lines):
        return None
    columns = b""
    for field in schema:
        name = field.name.encode()
        if field.type not in _KINDS or len(name) > _NAME_BYTES_MAX:
            return None
        columns += _KINDS[field.type] + bytes([len(name)]) + name
    spans = np.zeros((len(schema), lines, 2), np.int64)
    if not native.json_spans.find_values(data, columns, skips_others, spans):
        return None
    try:
        arrays = [_texts(data, one).cast(to) for one, to in zip(spans, schema.types, strict=True)]
    except pa.ArrowInvalid:
        return None
    return pa.Table.from_arrays(arrays, schema=schema)


def _texts(data: bytes, spans: Offsets) -> pa.Array:
    """View the data as values that alternate with the text between them, and take the values."""
    bounds, nulls = spans.ravel(), None
    if not spans[:, 1].all():
        bounds, nulls = np.maximum.accumulate(bounds), spans[:, 1] == 0
    values = pa.array(np.arange(0, len(bounds), 2), mask=nulls)
    return line_array(data, bounds).take(values)
