"""Casts a column, and rejects the values that Arrow's own cast would silently corrupt."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from conveyor_sdk.tables.json_texts import flat, is_bytes, is_list, is_text
from conveyor_sdk.tables.nested_types import inner_types, retyped

_DECIMAL_DIGITS_MAX = 76
_UTC = ("UTC", "Etc/UTC", "+00:00")


def checked_cast(values: pa.Array | pa.ChunkedArray, kind: pa.DataType) -> Any:
    """Cast an array or a chunked array.

    Raises:
        ArrowInvalid: A value does not fit.
        ArrowNotImplementedError: The types are not convertible.
    """
    try:
        cast = _cast(values, kind)
    except pa.ArrowInvalid:
        if not pa.types.is_nested(values.type):
            raise
        # Arrow also casts the items that a slice has left out, and may have failed on them.
        cast = _cast(values.take(np.arange(len(values))), kind)
    for before, after in leaves(values, cast):
        _check_parsed(before, after)
        if after.type in (pa.float16(), pa.float32()) and _infinite(after) > _infinite(before):
            raise pa.ArrowInvalid(f"a value is out of the range of {after.type}")
        if _shifts_clock(before.type, after.type) and before.null_count < len(before):
            raise pa.ArrowInvalid("only the time zone UTC can be added or removed")
    return cast


def _cast(values: Any, kind: pa.DataType) -> Any:
    has_decimals = any(map(pa.types.is_decimal, inner_types(kind)))
    return (_with_wide_decimals(values, kind) if has_decimals else values).cast(kind)


def _check_parsed(values: Any, cast: Any) -> None:
    """Arrow parses `0xFF` as an integer, even as -1, and `1e400` as infinity."""
    if pa.types.is_dictionary(values.type):
        values = values.cast(values.type.value_type)
    if not (is_text(values.type) or is_bytes(values.type)):
        return
    if pa.types.is_integer(cast.type) and _any_matches(values, "^0[xX]"):
        raise pa.ArrowInvalid("it is hexadecimal, and only decimal digits are converted")
    if pa.types.is_floating(cast.type) and _infinite(cast):
        is_infinite = pc.is_inf(cast.cast(pa.float64()))
        if _any_matches(values.cast(pa.large_binary()).filter(is_infinite), r"\d"):
            raise pa.ArrowInvalid(f"a value is out of the range of {cast.type}")


def _any_matches(texts: Any, pattern: str) -> bool:
    return bool(pc.any(pc.match_substring_regex(texts.cast(pa.large_binary()), pattern)).as_py())


def _with_wide_decimals(values: Any, kind: pa.DataType) -> Any:
    """Convert to the widest decimals first, from which Arrow checks the range correctly.

    Arrow wraps around, without an error, if text has more digits than the type's width. It also
    rejects all integers if the largest of their type would not fit.
    """
    if pa.types.is_decimal(values.type) or pa.types.is_floating(values.type):
        return values

    def wide(one: pa.DataType) -> pa.DataType:
        return pa.decimal256(_DECIMAL_DIGITS_MAX, one.scale) if pa.types.is_decimal(one) else one

    cast = values.cast(retyped(kind, wide))
    for before, after in leaves(values, cast):
        is_parsed = is_text(before.type) and pa.types.is_decimal(after.type)
        if is_parsed and (pc.max(pc.binary_length(before)).as_py() or 0) > _DECIMAL_DIGITS_MAX:
            raise pa.ArrowInvalid("it has too many digits")
    return cast


def lossless_cast(values: pa.Array | pa.ChunkedArray, kind: pa.DataType) -> Any:
    """Like `checked_cast`, but only a floating-point type may round a value."""
    cast = checked_cast(values, kind)
    if not all(_is_faithful(*pair) for pair in leaves(values, cast)):
        raise pa.ArrowInvalid("the conversion would change a value")
    return cast


def _is_faithful(values: pa.Array, cast: pa.Array) -> bool:
    """Whether a cast kept the values. Arrow's safe casts also turn 5 into true, for example."""
    old, new = values.type, cast.type
    if values.null_count == len(values) or is_text(old) or is_text(new):
        return True
    if pa.types.is_temporal(old) != pa.types.is_temporal(new):
        return False
    if pa.types.is_floating(new) or pa.types.is_nested(new):
        return True
    if pa.types.is_decimal(new) and pa.types.is_floating(old):
        cast = cast.cast(pa.string())  # A direct cast may miss the nearest float.
    return bool(cast.cast(old).equals(values))


def leaves(values: Any, cast: Any) -> Iterator[tuple[Any, Any]]:
    """Pair the innermost values of a column with those of its cast."""
    if is_list(values.type) and is_list(cast.type):
        yield from leaves(flat(values).flatten(), flat(cast).flatten())
    elif pa.types.is_struct(values.type) and pa.types.is_struct(cast.type):
        fields = flat(values).flatten()
        for field, after in zip(cast.type, flat(cast).flatten(), strict=True):
            if (place := values.type.get_field_index(field.name)) >= 0:
                yield from leaves(fields[place], after)
    elif pa.types.is_map(values.type) and pa.types.is_map(cast.type):
        for before, after in zip(_entries(values), _entries(cast), strict=True):
            yield from leaves(before, after)
    elif pa.types.is_dictionary(values.type) or pa.types.is_dictionary(cast.type):
        yield from leaves(flat(values), flat(cast))
    else:
        yield values, cast


def _entries(maps: Any) -> list[pa.Array]:
    """Return the keys and the items of maps."""
    entry = pa.struct([maps.type.key_field, maps.type.item_field])
    return list(flat(maps).cast(pa.list_(entry)).flatten().flatten())


def _infinite(values: Any) -> int:
    return pc.sum(pc.is_inf(values.cast(pa.float64(), safe=False))).as_py() or 0


def _shifts_clock(old: pa.DataType, new: pa.DataType) -> bool:
    """Arrow takes a time without a zone for UTC, whatever the other type's zone."""
    if not (pa.types.is_timestamp(old) and pa.types.is_timestamp(new)):
        return False
    return bool(old.tz) != bool(new.tz) and (old.tz or new.tz) not in _UTC
