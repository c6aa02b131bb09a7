"""Writes the values of a column as JSON text, in the forms of `values/json_forms.py`.

Common types are formatted by Arrow's kernels, without a Python object for each value.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from conveyor_sdk.values import json_text
from conveyor_sdk.values.numeric_forms import seconds_of

TEXT = pa.large_string()
NANOSECONDS = {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}
_NEEDS_ESCAPE = r'["\\\x00-\x1f]'


def is_text(kind: pa.DataType) -> bool:
    """Whether a type holds strings."""
    return kind in (pa.string(), TEXT, pa.string_view())


def is_bytes(kind: pa.DataType) -> bool:
    """Whether a type holds binary strings."""
    binaries = (pa.binary(), pa.large_binary(), pa.binary_view())
    return kind in binaries or bool(pa.types.is_fixed_size_binary(kind))


def is_list(kind: pa.DataType) -> bool:
    """Whether a type holds lists."""
    return isinstance(kind, pa.ListType | pa.LargeListType | pa.FixedSizeListType)


def flat(column: pa.Array | pa.ChunkedArray) -> pa.Array:
    """Return a column as one array, without dictionary encoding."""
    if pa.types.is_dictionary(column.type):
        column = column.cast(column.type.value_type)
    return column.combine_chunks() if isinstance(column, pa.ChunkedArray) else column


def texts(column: pa.Array | pa.ChunkedArray, *, lenient: bool = False) -> pa.Array:
    """Return the JSON text of each value, or null for a value that has none, such as NaN.

    If `lenient`, NaN and the infinities are written as strings.
    """
    values = flat(column)
    if pa.types.is_null(values.type):
        return pa.repeat(_scalar("null"), len(values))
    found = _texts(values, lenient)
    if not lenient and (pa.types.is_timestamp(values.type) or pa.types.is_date(values.type)):
        # Arrow writes a placeholder for a year that it cannot format.
        found = pc.if_else(pc.starts_with(found, '"<'), _scalar(None), found)
    return pc.if_else(values.is_valid(), found, _scalar("null")) if values.null_count else found


def objects(names: list[str], columns: list[pa.Array], count: int) -> pa.Array:
    """Join the JSON texts of `columns` into `count` objects. A null text makes its object null."""
    if not names:
        return pa.repeat(_scalar("{}"), count)
    parts: list[Any] = []
    for name, column in zip(names, columns, strict=True):
        parts += [f"{',' if parts else '{'}{json_text.dumps(name).decode()}:", column]
    return _joined(*parts, "}")


def _texts(values: pa.Array, lenient: bool) -> pa.Array:
    kind = values.type
    if pa.types.is_integer(kind) or pa.types.is_boolean(kind):
        return values.cast(TEXT)
    if pa.types.is_floating(kind):
        return _floats(values, lenient)
    if is_text(kind):
        return _strings(values.cast(TEXT))
    if pa.types.is_decimal(kind) or pa.types.is_date(kind):
        return _joined('"', values.cast(TEXT), '"')
    if pa.types.is_timestamp(kind):
        return _timestamps(values)
    if pa.types.is_time(kind):
        return _joined('"', _clock(values), '"')
    if pa.types.is_duration(kind):
        unit = NANOSECONDS[kind.unit]
        return _each(values.cast(pa.int64()), lambda count: seconds_of(count * unit))
    if pa.types.is_struct(kind):
        fields = [texts(field, lenient=lenient) for field in values.flatten()]
        return objects([field.name for field in kind], fields, len(values))
    if pa.types.is_map(kind):
        return _maps(values, lenient)
    if is_list(kind):
        return _joined("[", _items(values, texts(values.flatten(), lenient=lenient)), "]")
    if isinstance(kind, pa.JsonType):
        return pa.array([_embedded(one, lenient) for one in values.storage.to_pylist()], TEXT)
    return _each(values, lambda value: value)


def _embedded(text: str | None, lenient: bool) -> bytes | None:
    """Write the text of a JSON column as a value on one line. Its numbers keep their digits."""
    try:
        return None if text is None else msgspec.json.format(text.encode(), indent=-1)
    except (msgspec.DecodeError, RecursionError):
        return json_text.dumps(text) if lenient else None


def _floats(values: pa.Array, lenient: bool) -> pa.Array:
    if values.type == pa.float16():
        values = values.cast(pa.float32())
    digits = values.cast(TEXT)
    is_whole = pc.ascii_is_decimal(pc.ascii_ltrim(digits, "-"))
    digits = pc.if_else(is_whole, _joined(digits, ".0"), digits)  # 1.0 must not become an integer.
    is_finite = pc.is_finite(values)
    if not is_finite.false_count:
        return digits
    return pc.if_else(is_finite, digits, _joined('"', digits, '"') if lenient else _scalar(None))


def _strings(values: pa.Array) -> pa.Array:
    quoted = _joined('"', values, '"')
    special = pc.match_substring_regex(values, _NEEDS_ESCAPE).fill_null(False)
    if not special.true_count:
        return quoted
    return pc.replace_with_mask(quoted, special, _each(values.filter(special), str))


def _timestamps(values: pa.Array) -> pa.Array:
    zone = values.type.tz
    local = values.cast(pa.timestamp(values.type.unit))
    offsets: Any = "+00:00" if zone else ""
    if zone not in (None, "UTC"):
        utc, local = local, pc.local_timestamp(values)
        seconds = pc.seconds_between(utc, local).dictionary_encode()
        names = pa.array(map(_offset, seconds.dictionary.to_pylist()), TEXT)
        offsets = names.take(seconds.indices)
    return _joined(
        '"', pc.replace_substring(_clock(local), " ", "T", max_replacements=1), offsets, '"'
    )


def _offset(seconds: int) -> str:
    clock = (datetime.min + timedelta(seconds=abs(seconds))).time().isoformat()
    return ("-" if seconds < 0 else "+") + clock.removesuffix(":00")


def _clock(values: pa.Array) -> pa.Array:
    """Format times as `isoformat` does: with no, six or nine digits after the second."""
    unit = values.type.unit
    text = values.cast(TEXT)
    if unit == "s":
        return text
    if unit == "ms":
        text = _joined(text, "000")
    elif unit == "ns":
        text = _without_suffix(text, "000")
    return _without_suffix(text, ".000000")


def _without_suffix(text: pa.Array, suffix: str) -> pa.Array:
    shorter = pc.binary_slice(text.cast(pa.large_binary()), 0, -len(suffix)).view(TEXT)
    return pc.if_else(pc.ends_with(text, suffix), shorter, text)


def _maps(values: pa.Array, lenient: bool) -> pa.Array:
    """Write maps as objects, whose keys JSON requires to be strings."""
    kind = values.type
    lists = values.cast(pa.list_(pa.struct([kind.key_field, kind.item_field])))
    keys, items = (texts(one, lenient=lenient) for one in lists.flatten().flatten())
    keys = pc.if_else(pc.starts_with(keys, '"'), keys, _strings(keys))
    return _joined("{", _items(lists, _joined(keys, ":", items)), "}")


def _items(lists: pa.Array, items: pa.Array) -> pa.Array:
    """Join the texts of each list's items with commas."""
    lengths = pc.list_value_length(lists).fill_null(0).to_numpy()
    offsets = np.concatenate([[0], np.cumsum(lengths, dtype=np.int64)])
    return pc.binary_join(pa.LargeListArray.from_arrays(offsets, items), _scalar(","))


def _each(values: pa.Array, form: Callable[[Any], object]) -> pa.Array:
    def text(value: object) -> bytes | None:
        try:
            return b"null" if value is None else json_text.dumps(form(value))
        except (TypeError, ValueError):
            return None

    return pa.array(list(map(text, values.to_pylist())), TEXT)


def _joined(*parts: Any) -> pa.Array:
    scalars = [_scalar(part) if isinstance(part, str) else part for part in parts]
    return pc.binary_join_element_wise(*scalars, _scalar(""))


@functools.lru_cache(maxsize=1024)
def _scalar(text: str | None) -> pa.Scalar:
    return pa.scalar(text, TEXT)
