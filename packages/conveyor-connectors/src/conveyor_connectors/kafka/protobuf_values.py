"""Converts between Protobuf messages and plain JSON.

Unlike Protobuf's own JSON mapping, fields keep their names, 64-bit integers are numbers, and a
field that has its default value is present. A field that can be unset is null if it is.
"""

from __future__ import annotations

import base64
from collections.abc import Callable
from datetime import UTC, date, time, timedelta
from decimal import Decimal
from typing import Any

import msgspec
from google.protobuf import json_format
from google.protobuf.descriptor import FieldDescriptor

from conveyor_sdk.values.json_forms import depicted
from conveyor_sdk.values.json_text import with_floats
from conveyor_sdk.values.typed_scalars import ERRORS, conversion_for

_DIGITS_MAX = 1000
_WRAPPED = ("Double", "Float", "Int64", "UInt64", "Int32", "UInt32", "Bool", "String", "Bytes")
_WRAPPERS = frozenset(f"google.protobuf.{kind}Value" for kind in _WRAPPED)
_DYNAMIC = frozenset(f"google.protobuf.{kind}" for kind in ("Struct", "Value", "ListValue"))
_COLUMNS = {
    "google.protobuf.Timestamp": "timestamptz",
    "google.protobuf.Duration": "decimal",
    "google.type.Date": "date",
    "google.type.TimeOfDay": "time",
    "confluent.type.Decimal": "decimal",
}
_SCALAR_COLUMNS = {
    FieldDescriptor.CPPTYPE_BOOL: "boolean",
    FieldDescriptor.CPPTYPE_DOUBLE: "float",
    FieldDescriptor.CPPTYPE_FLOAT: "float",
    FieldDescriptor.CPPTYPE_ENUM: "text",
    FieldDescriptor.CPPTYPE_STRING: "text",
    FieldDescriptor.CPPTYPE_UINT64: "decimal(20,0)",
}


def column_types(descriptor: Any) -> dict[str, str]:
    """Return the column types of a message type's fields."""
    return {one.name: "json" if one.is_repeated else _column(one) for one in descriptor.fields}


def _column(field: Any) -> str:
    if (kind := field.message_type) is not None:
        is_wrapper = kind.full_name in _WRAPPERS
        return _column(kind.fields[0]) if is_wrapper else _COLUMNS.get(kind.full_name, "json")
    if field.type == FieldDescriptor.TYPE_BYTES:
        return "binary"
    return _SCALAR_COLUMNS.get(field.cpp_type, "integer")


def _is_map(field: Any) -> bool:
    return field.message_type is not None and bool(field.message_type.GetOptions().map_entry)


def _with_nanoseconds(moment: Any, nanos: int) -> object:
    """Return a time as the SDK would write it, without losing its last three digits."""
    if not nanos % 1000:
        return moment
    whole, point, rest = moment.isoformat(timespec="microseconds").partition(".")
    return f"{whole}{point}{nanos:09}{rest[6:]}"


def _seconds(duration: Any) -> object:
    if duration.nanos % 1000:
        return Decimal(duration.seconds) + Decimal(duration.nanos).scaleb(-9)
    return timedelta(seconds=duration.seconds, microseconds=duration.nanos // 1000)


def _dynamic(message: Any) -> object:
    """Sort the keys of a `Struct`, whose order differs between processes."""
    return msgspec.to_builtins(json_format.MessageToDict(message), order="sorted")


_READERS: dict[str, Callable[[Any], object]] = {
    **dict.fromkeys(_WRAPPERS, lambda one: one.value),
    **dict.fromkeys(_DYNAMIC, _dynamic),
    "google.protobuf.Timestamp": lambda one: _with_nanoseconds(one.ToDatetime(UTC), one.nanos),
    "google.protobuf.Duration": _seconds,
    "google.type.Date": lambda one: date(one.year, one.month, one.day),
    "google.type.TimeOfDay": lambda one: _with_nanoseconds(
        time(one.hours, one.minutes, one.seconds, one.nanos // 1000), one.nanos
    ),
    "confluent.type.Decimal": lambda one: Decimal(
        f"{int.from_bytes(one.value, 'big', signed=True)}E{-one.scale}"
    ),
}


def plain(message: Any) -> object:
    """Return a message as a value that the SDK can encode as JSON."""
    if read := _READERS.get(message.DESCRIPTOR.full_name):
        return read(message)
    made: dict[str, object] = {}
    for field in message.DESCRIPTOR.fields:
        name = field.name
        value = getattr(message, name)
        if not field.is_repeated:
            is_unset = field.has_presence and not message.HasField(name)
            if is_unset and not field.has_default_value:
                made[name] = None
            else:
                made[name] = _plain_item(field, value)
        elif _is_map(field):  # A map has no order, but a replay must give the same bytes.
            entry = field.message_type.fields[1]
            made[name] = {key: _plain_item(entry, value[key]) for key in sorted(value)}
        else:
            made[name] = [_plain_item(field, one) for one in value]
    return made


def _plain_item(field: Any, value: Any) -> object:
    if field.message_type is not None:
        return plain(value)
    if field.enum_type is not None and value in field.enum_type.values_by_number:
        return field.enum_type.values_by_number[value].name
    return value


def fill(message: Any, payload: bytes) -> None:
    """Set a message's fields from a JSON object.

    Raises:
        ValueError: The payload is not JSON, or does not fit the message's type.
    """
    value = _parse(payload)
    if type(value) is not dict:
        raise ValueError(f"{depicted(value)} is not a JSON object")
    try:
        json_format.ParseDict(_prepared(value, message.DESCRIPTOR), message)
    except (json_format.ParseError, TypeError) as error:
        raise ValueError(" ".join(str(error).split())) from error
    if missing := message.FindInitializationErrors():
        raise ValueError(f"the required field {missing[0]} is missing")


_parse = msgspec.json.Decoder(float_hook=Decimal).decode


def _as(kind: type, value: object) -> Any:
    convert = conversion_for(kind)
    assert convert is not None
    return convert(value)


def _decimal_fields(value: object) -> object:
    sign, digits, exponent = _as(Decimal, value).as_tuple()
    unscaled = int(Decimal((sign, digits, 0)))
    data = unscaled.to_bytes(unscaled.bit_length() // 8 + 1, "big", signed=True)
    return {"value": base64.b64encode(data).decode(), "precision": len(digits), "scale": -exponent}


def _duration_text(value: object) -> object:
    seconds = _as(Decimal, value)
    if not -_DIGITS_MAX < seconds.adjusted() < _DIGITS_MAX or seconds.scaleb(9) % 1:
        raise ValueError
    return f"{seconds:f}s"


def _date_fields(value: object) -> object:
    day = _as(date, value)
    return {"year": day.year, "month": day.month, "day": day.day}


def _time_fields(value: Any) -> object:
    at = _as(time, value)
    if at.tzinfo is not None:
        raise ValueError
    nanos = int(value.partition(".")[2].ljust(9, "0"))
    return {"hours": at.hour, "minutes": at.minute, "seconds": at.second, "nanos": nanos}


_WRITERS: dict[str, Callable[[Any], object]] = {
    **dict.fromkeys(_DYNAMIC, with_floats),
    "google.protobuf.Duration": _duration_text,
    "google.type.Date": _date_fields,
    "google.type.TimeOfDay": _time_fields,
    "confluent.type.Decimal": _decimal_fields,
}


def _prepared(value: dict[str, Any], descriptor: Any) -> dict[str, Any]:
    """Convert the values of an object to Protobuf's JSON mapping, which reports other mistakes."""
    made = dict(value)
    for name, item in value.items():
        field = descriptor.fields_by_name.get(name) or descriptor.fields_by_camelcase_name.get(name)
        if field is None:
            continue
        if _is_map(field) and type(item) is dict:
            entry = field.message_type.fields[1]
            made[name] = {key: _prepared_item(one, entry, name) for key, one in item.items()}
        elif field.is_repeated and type(item) is list:
            made[name] = [_prepared_item(one, field, name) for one in item]
        else:
            made[name] = _prepared_item(item, field, name)
    return made


def _prepared_item(value: Any, field: Any, name: str) -> object:
    kind = field.message_type
    if kind is not None and kind.full_name in _WRAPPERS:
        field, kind = kind.fields[0], None
    try:
        if value is None:
            return None
        if kind is not None and (write := _WRITERS.get(kind.full_name)):
            return write(value)
        if kind is None and field.type == FieldDescriptor.TYPE_BYTES:
            _as(bytes, value)  # Protobuf's parser skips characters that are not base64.
        if kind is None and _column(field) in ("integer", "decimal(20,0)"):
            return _as(int, value)  # It would read 1e18 + 1 through a float.
    except ERRORS:
        expected = "its type" if kind is None else kind.full_name
        raise ValueError(f"{name}: {depicted(value)} does not fit {expected}") from None
    if kind is not None and type(value) is dict:
        return _prepared(value, kind)
    return float(value) if type(value) is Decimal else value
