"""Converts a column to a type in `types`, with the results of the `cast` step.

Arrow converts the columns whose values all have a plain spelling. Otherwise `Cast` converts each
distinct value. Whether a value fits never depends on the rows around it, so a replay agrees.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from conveyor_connectors.shared.casts import Cast
from conveyor_sdk.tables.casts import lossless_cast
from conveyor_sdk.tables.json_texts import flat, is_text

_TYPES = {
    "integer": pa.int64(),
    "float": pa.float64(),
    "boolean": pa.bool_(),
    "text": pa.string(),
    "date": pa.date32(),
    "timestamptz": pa.timestamp("us", "UTC"),
}
_DATE = r"[1-8]\d{3}-\d\d-\d\d"
_PLAIN = {
    "integer": r"^-?\d+$",
    "date": f"^{_DATE}$",
    "timestamptz": rf"^{_DATE}[T ]\d\d:\d\d:\d\d(\.\d{{1,6}})?(Z|[+-]\d\d:\d\d)$",
}
_TIMES_US = (-62_135_596_800 * 10**6, 253_402_300_800 * 10**6 - 1)
"""The years 1 to 9999."""

Faults = dict[int, str]
"""The reason for the index of each row that does not fit."""


def arrow_type(cast: Cast) -> pa.DataType:
    """Return the type of a converted column."""
    return pa.decimal128(*cast.digits) if cast.digits else _TYPES[cast.column_type]


def cast_values(values: Iterable[Any], cast: Cast) -> tuple[pa.Array, Faults]:
    """Convert Python values. A value that does not fit becomes null."""
    results, faults = [], {}
    for index, value in enumerate(values):
        try:
            results.append(cast.convert(value.as_py() if isinstance(value, pa.Scalar) else value))
        except (ValueError, TypeError, OverflowError) as error:
            results.append(None)
            faults[index] = str(error)
    return pa.array(results, arrow_type(cast)), faults


def cast_column(column: pa.ChunkedArray, cast: Cast) -> tuple[Any, Faults]:
    """Convert a column. The values of the rows that do not fit are undefined."""
    kind = arrow_type(cast)
    if column.type == kind:
        return column, _outside_calendar(column) if pa.types.is_timestamp(kind) else {}
    if column.null_count == len(column):
        return pa.nulls(len(column), kind), {}
    values = flat(column)
    if is_text(values.type) and (plain := _cast_plain(values, cast)) is not None:
        return plain, {}
    if pa.types.is_nested(values.type):
        return cast_values(values, cast)
    encoded = pc.dictionary_encode(values, null_encoding="encode")
    distinct = encoded.dictionary
    results, faults = cast_values(distinct.to_pylist() if is_text(values.type) else distinct, cast)
    indexes = encoded.indices.to_numpy()
    bad = np.flatnonzero(np.isin(indexes, list(faults))).tolist() if faults else []
    return results.take(encoded.indices), {row: faults[indexes[row]] for row in bad}


def _cast_plain(texts: pa.Array, cast: Cast) -> pa.Array | None:
    if cast.type == "text":
        return texts.cast(pa.string())
    is_fraction = cast.type == "float" or cast.digits is not None
    number = rf"^-?\d+([{cast.decimal_separator}]\d+)?$"
    pattern = number if is_fraction else _PLAIN.get(cast.column_type)
    if pattern is None or cast.format is not None:
        return None
    if pc.any(is_empty := pc.equal(texts, "")).as_py():
        texts = pc.if_else(is_empty, None, texts)
    if pc.all(pc.match_substring_regex(_representatives(texts), pattern), min_count=0).as_py():
        if is_fraction and cast.decimal_separator == ",":
            texts = pc.replace_substring(texts, ",", ".")
        with suppress(pa.ArrowInvalid):
            return lossless_cast(texts, arrow_type(cast))
    return None


def _representatives(texts: pa.Array) -> pa.Array:
    """Return values that match a plain pattern only if all do.

    Times usually differ only in their digits, of which the patterns restrict only the first.
    """
    if texts.type != pa.string() or texts.null_count:
        return texts
    _, offsets, data = texts.buffers()
    bounds = np.frombuffer(offsets, np.int32, texts.offset + len(texts) + 1)[texts.offset :]
    width = bounds[1] - bounds[0]
    if (np.diff(bounds) != width).any():
        return texts
    octets = np.frombuffer(data, np.uint8)[bounds[0] : bounds[-1]]
    shapes = octets - np.uint8(ord("0"))
    shapes *= shapes > 9  # Every digit becomes zero.
    if (shapes[width:] != shapes[:-width]).any():
        return texts
    return texts.take([octets[::width].argmin(), octets[::width].argmax()])


def _outside_calendar(times: pa.ChunkedArray) -> Faults:
    numbers = times.cast(pa.int64())
    outside = pc.or_(pc.less(numbers, _TIMES_US[0]), pc.greater(numbers, _TIMES_US[1]))
    rows = pc.indices_nonzero(outside).to_pylist() if len(times) else []
    return dict.fromkeys(rows, "the time is outside the years 1 to 9999")
