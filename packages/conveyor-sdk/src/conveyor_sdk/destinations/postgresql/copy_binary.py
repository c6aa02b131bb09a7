"""Arrow columns in the binary format of `COPY`, which is cheaper than CSV for client and server.

The server converts nothing in this format, so it serves only tables whose types all match those of
their columns.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import pyarrow as pa

from conveyor_sdk.destinations.postgresql.copy_text import ROWS_AT_ONCE, Column

try:
    import pgpq
except ImportError:  # It has no wheel for this platform, or the `tables` extra is not installed.
    pgpq = None  # type: ignore[assignment]

_TYPES = {
    "bool": pa.bool_(),
    "int2": pa.int16(),
    "int4": pa.int32(),
    "int8": pa.int64(),
    "float4": pa.float32(),
    "float8": pa.float64(),
    "text": pa.string(),
    "varchar": pa.string(),
    "bytea": pa.binary(),
    "date": pa.date32(),
    "timestamp": pa.timestamp("us"),
    "timestamptz": pa.timestamp("us", "UTC"),
}


def matching(
    arrays: Mapping[str, pa.Array], columns: Mapping[str, Column]
) -> dict[str, pa.Array] | None:
    """Return `plain` arrays in the types of their columns, or None if any of them needs CSV."""
    if pgpq is None:
        return None  # type: ignore[unreachable]
    matched = {}
    for name, array in arrays.items():
        kind = _TYPES.get(columns[name].type)
        if kind is None or columns[name].is_array or not _is_alike(array.type, kind):
            return None
        try:
            matched[name] = array if array.type == kind else array.cast(kind)
        except pa.ArrowInvalid:  # The server reports the value that is out of range.
            return None
    return matched


def _is_alike(given: pa.DataType, kind: pa.DataType) -> bool:
    if pa.types.is_timestamp(given) and pa.types.is_timestamp(kind):
        return given.unit == kind.unit and bool(given.tz) == bool(kind.tz)
    return bool(given == kind or (pa.types.is_integer(given) and pa.types.is_integer(kind)))


def binary_pieces(arrays: Mapping[str, pa.Array]) -> Iterator[bytes]:
    """Yield the binary form of arrays from `matching`."""
    batch = pa.record_batch(dict(arrays))
    encoder = pgpq.ArrowToPostgresBinaryEncoder(batch.schema)
    yield encoder.write_header()
    for start in range(0, batch.num_rows, ROWS_AT_ONCE):
        yield encoder.write_batch(batch.slice(start, ROWS_AT_ONCE))
    yield encoder.finish()
