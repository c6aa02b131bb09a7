"""Converts parsed JSON values to Arrow arrays, and infers their type.

This reverses `json_texts.py`. A value is never truncated or reinterpreted to make it fit: `1.5`,
`true` and `"1"` are not integers.
"""

from __future__ import annotations

import base64
from collections import Counter
from collections.abc import Callable, Sequence
from datetime import time
from decimal import Decimal
from itertools import accumulate, chain
from types import NoneType
from typing import Any
from uuid import UUID

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from conveyor_sdk.tables.json_texts import NANOSECONDS, is_bytes, is_list, is_text

MISFITS = (pa.ArrowException, ValueError, TypeError, ArithmeticError)
"""What `array_of` raises if a value does not fit."""

_encode = msgspec.json.Encoder(decimal_format="number").encode
_NOT_FINITE = ("nan", "-nan", "inf", "-inf")
_FIRST_TYPES = {
    bool: pa.bool_(),
    int: pa.int64(),
    float: pa.float64(),
    str: pa.string(),
    list: pa.list_(pa.null()),
    dict: pa.struct([]),
}


def widened(kind: pa.DataType, values: Sequence[Any]) -> pa.DataType:
    """Widen an inferred type for more values, ignoring those that no widening can fit.

    Null widens to the type of most values, integers widen to floats, and objects gain fields.
    """
    if pa.types.is_null(kind):
        counts = Counter(map(type, values))
        del counts[NoneType]
        if not counts:
            return kind
        kind = _FIRST_TYPES[counts.most_common(1)[0][0]]
    if pa.types.is_int64(kind):
        return pa.float64() if float in set(map(type, values)) else kind
    if pa.types.is_list(kind):
        items = [item for one in values if type(one) is list for item in one]
        return pa.list_(widened(kind.value_type, items))
    if pa.types.is_struct(kind):
        rows = [one for one in values if type(one) is dict]
        known = {field.name: field.type for field in kind}
        return pa.struct(
            (name, widened(known.get(name, pa.null()), [row.get(name) for row in rows]))
            for name in dict.fromkeys(chain(known, *rows))
        )
    return kind


def field_array(values: Sequence[Any], field: pa.Field) -> pa.Array:
    """Like `array_of`, but also enforces a field that is not nullable."""
    array = array_of(values, field.type)
    if array.null_count and not field.nullable:
        raise ValueError("a value is null")
    return array


def array_of(values: Sequence[Any], kind: pa.DataType) -> pa.Array:
    """Convert JSON values to an array of type `kind`, or raise one of `MISFITS`."""
    if pa.types.is_integer(kind):
        if not {int, NoneType}.issuperset(map(type, values)):
            values = _mapped(_whole, values)
        return pa.array(values, kind)
    if pa.types.is_floating(kind):
        if not {int, float, NoneType}.issuperset(map(type, values)):
            values = _mapped(_float, values)
        return _narrowed(pa.array(values, pa.float64()), kind)
    if pa.types.is_boolean(kind) or pa.types.is_null(kind):
        return pa.array(_only(bool, values), kind)
    if is_text(kind):
        return pa.array(_only(str, values), kind)
    if pa.types.is_dictionary(kind):
        return array_of(values, kind.value_type).dictionary_encode().cast(kind)
    if pa.types.is_nested(kind):
        return _nested(values, kind)
    return _from_form(values, kind)


def _from_form(values: Sequence[Any], kind: pa.DataType) -> pa.Array:
    """Convert the values of a type that JSON does not have."""
    if pa.types.is_decimal(kind):
        return pa.array(_mapped(_decimal, values), kind)
    if pa.types.is_duration(kind):
        per_second = 10**9 // NANOSECONDS[kind.unit]
        return pa.array(_mapped(lambda one: _whole(_decimal(one) * per_second), values), kind)
    if isinstance(kind, pa.UuidType):
        return pa.array(_mapped(lambda one: UUID(one).bytes, _only(str, values)), kind)
    if isinstance(kind, pa.BaseExtensionType):
        if isinstance(kind, pa.JsonType):
            values = _mapped(lambda one: _encode(one).decode(), values)
        return pa.ExtensionArray.from_storage(kind, array_of(values, kind.storage_type))
    values = _only(str, values)
    if is_bytes(kind):
        return pa.array(_mapped(lambda one: base64.b64decode(one, validate=True), values), kind)
    if pa.types.is_time(kind):
        return pa.array(_mapped(_nanoseconds, values), pa.time64("ns")).cast(kind)
    strings = pa.array(values, pa.string())
    if pa.types.is_timestamp(kind) and kind.unit != "ns":
        strings = strings.cast(pa.timestamp("us", kind.tz))
    return strings.cast(kind)


def _nested(values: Sequence[Any], kind: pa.DataType) -> pa.Array:
    nulls = pa.array([one is None for one in values], pa.bool_())
    if pa.types.is_struct(kind):
        rows = [one or {} for one in _only(dict, values)]
        if not kind.num_fields:
            return pa.array(values, kind)
        fields = [array_of([row.get(one.name) for row in rows], one.type) for one in kind]
        return pa.StructArray.from_arrays(fields, fields=list(kind), mask=nulls)
    if pa.types.is_map(kind):
        maps = [one or {} for one in _only(dict, values)]
        keys = _map_keys(list(chain(*maps)), kind.key_type)
        items = array_of([item for one in maps for item in one.values()], kind.item_type)
        return pa.MapArray.from_arrays(_offsets(maps), keys, items, mask=nulls).cast(kind)
    if not is_list(kind):
        raise TypeError(f"JSON cannot be converted to {kind}")
    lists = [one or [] for one in _only(list, values)]
    items = array_of(list(chain(*lists)), kind.value_type)
    return pa.ListArray.from_arrays(_offsets(lists), items, mask=nulls).cast(kind)


def _map_keys(keys: list[str], kind: pa.DataType) -> pa.Array:
    if pa.types.is_integer(kind) or pa.types.is_floating(kind) or pa.types.is_boolean(kind):
        return pa.array(keys, pa.string()).cast(kind)
    return array_of(keys, kind)


def _narrowed(doubles: pa.Array, kind: pa.DataType) -> pa.Array:
    array = doubles.cast(kind)
    if kind != doubles.type and _infinities(array.cast(doubles.type)) > _infinities(doubles):
        raise OverflowError("a value is out of range")
    return array


def _infinities(doubles: pa.Array) -> int:
    return int(pc.is_inf(doubles).true_count)


def _offsets(groups: Sequence[Any]) -> pa.Array:
    return pa.array(list(accumulate(map(len, groups), initial=0)), pa.int32())


def _only(kind: type, values: Sequence[Any]) -> Sequence[Any]:
    if not {kind, NoneType}.issuperset(map(type, values)):
        raise TypeError(f"a value is not a {kind.__name__}")
    return values


def _mapped(convert: Callable[[Any], object], values: Sequence[Any]) -> list[object]:
    return [None if one is None else convert(one) for one in values]


def _whole(value: Any) -> int:
    if type(value) is int:
        return value
    limit = 2**53 if type(value) is float else 2**64
    if type(value) not in (float, Decimal) or abs(value) > limit or value != int(value):
        raise ValueError("not an integer")
    return int(value)


def _float(value: Any) -> object:
    if type(value) is Decimal or value in _NOT_FINITE:
        return float(value)
    return _only(int if type(value) is int else float, [value])[0]


def _decimal(value: Any) -> Decimal:
    if type(value) not in (str, int, float, Decimal):
        raise TypeError("not a number")
    return Decimal(str(value))


def _nanoseconds(text: str) -> int:
    clock, _, fraction = text.partition(".")
    moment = time.fromisoformat(clock)
    if moment.tzinfo is not None or len(fraction) > 9:
        raise ValueError("not a local time")
    seconds = (moment.hour * 60 + moment.minute) * 60 + moment.second
    return seconds * 10**9 + int(fraction.ljust(9, "0"))
