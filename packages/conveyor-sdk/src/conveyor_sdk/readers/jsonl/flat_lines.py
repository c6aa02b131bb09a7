"""A fast path for flat JSON lines: a compiled loop finds the values, and Arrow casts them.

It gives the table that Arrow's JSON parser would give, or declines the whole block.
"""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from conveyor_sdk.carrier import native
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
        arrays = [_column(data, one, to) for one, to in zip(spans, schema.types, strict=True)]
    except pa.ArrowInvalid:
        return None
    return pa.Table.from_arrays(arrays, schema=schema)


def _column(data: bytes, spans: Offsets, kind: pa.DataType) -> pa.Array:
    lengths, validity = spans[:, 1] - spans[:, 0], None
    if not spans[:, 1].min():
        is_set = spans[:, 1] != 0
        lengths, validity = lengths[is_set], pa.py_buffer(np.packbits(is_set, bitorder="little"))
    values, bounds = pa.allocate_buffer(int(lengths.sum())), np.empty(len(spans) + 1, np.int32)
    octets = np.frombuffer(values, np.uint8)
    native.json_spans.copy_values(data, spans, bounds, octets)
    buffers = [validity, pa.py_buffer(bounds), values]
    if kind == pa.string() and octets.max(initial=0) < 128:  # The cast would only check for UTF-8.
        return pa.Array.from_buffers(kind, len(spans), buffers)
    return pa.Array.from_buffers(pa.binary(), len(spans), buffers).cast(kind)
