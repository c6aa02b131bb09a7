"""Converts JSON values to the scalar types that a hint may name.

A conversion accepts a value only if it has one obvious meaning: `"3"` and `3.0` are the integer 3,
while `3.5`, `true` and `"1,000"` are rejected. A JSON number with a fraction or an exponent arrives
as a `float`, or as a `Decimal` if the payload was parsed with exact digits.
"""

from __future__ import annotations

import base64
import contextlib
import enum
import math
import re
from collections.abc import Callable, Iterable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from pathlib import PurePath
from typing import Any
from uuid import UUID

from conveyor_sdk.values import json_text

Conversion = Callable[[Any], Any]
"""Raises one of `ERRORS` if the value does not fit."""

ERRORS = (TypeError, ValueError, ArithmeticError)
EXACT_FLOATS_BELOW = 2.0**53

_INTEGER_DIGITS_MAX = 4300
_FIXED_DIGITS_MAX = 100
# "1.000" is a thousand in much of Europe, so exactly three zeros are ambiguous.
_INTEGER = re.compile(r"\s*([-+]?[0-9]+)(?:\.(?!000\s*$)0+)?\s*")
_BOOLEANS = {
    **dict.fromkeys(("true", "t", "yes", "y", "on", "1"), True),
    **dict.fromkeys(("false", "f", "no", "n", "off", "0"), False),
}


def conversion_for(kind: type[Any]) -> Conversion | None:
    """Return the conversion to a scalar type, or None if `kind` is not one."""
    if kind in _CONVERSIONS:
        return _CONVERSIONS[kind]
    if issubclass(kind, enum.Enum):
        return _member_of(kind)
    if issubclass(kind, PurePath) or kind.__module__ == "ipaddress":
        return lambda value: kind(_of(str, value))
    package = kind.__module__.partition(".")[0]
    if package in ("numpy", "pandas") and kind.__name__ in _NUMERIC_LIBRARIES:
        return lambda value: _NUMERIC_LIBRARIES[kind.__name__](kind, value)
    if issubclass(kind, date | time):
        return _iso(kind)
    for base in (str, int, float, Decimal, bytes):
        if issubclass(kind, base):
            return _subclass(kind, _CONVERSIONS[base])
    if package == "numpy" and kind.__name__.startswith(("int", "uint", "float", "bool")):
        return _numpy_number(kind)
    return None


def choice_of(choices: Iterable[object]) -> Conversion:
    """Return the conversion to one of some constants, such as those of a `Literal`."""
    by_json = {}
    for choice in choices:
        with contextlib.suppress(*ERRORS):  # it has no JSON form, so no payload contains it
            by_json[json_text.dumps(choice)] = choice
    by_text = {json_text.loads(text): one for text, one in by_json.items() if text[:1] == b'"'}

    def choose(value: Any) -> object:
        if type(value) is str and value in by_text:
            return by_text[value]
        value = json_text.with_floats(value)
        for convert in (lambda same: same, _integer, _float, _boolean, _text):
            with contextlib.suppress(KeyError, *ERRORS):
                return by_json[json_text.dumps(convert(value))]
        raise ValueError

    return choose


def _member_of(kind: type[enum.Enum]) -> Conversion:
    choose = choice_of(kind)

    def member(value: Any) -> object:
        try:
            return kind(value)
        except ValueError:
            return choose(value)

    return member


def _subclass(kind: type, convert: Conversion) -> Conversion:
    return lambda value: kind(convert(value))


def _numpy_number(kind: type[Any]) -> Conversion:
    import numpy as np  # noqa: PLC0415 - the hint has imported it

    by_initial: dict[str, Conversion] = {"f": _float, "b": _boolean}
    convert: Conversion = by_initial.get(kind.__name__[0], _integer)

    def number(value: Any) -> object:
        with np.errstate(over="raise"):
            return kind(convert(value))

    return number


def _of(kind: type, value: Any) -> Any:
    if type(value) is not kind:
        raise TypeError
    return value


def _integer(value: Any) -> int:
    if type(value) is str and (found := _INTEGER.fullmatch(value)):
        return int(found[1])
    if type(value) is Decimal and value.adjusted() > _INTEGER_DIGITS_MAX:
        raise ValueError
    if type(value) in (int, float, Decimal) and value == int(value):
        return int(value)
    raise ValueError


def _float(value: Any) -> float:
    if type(value) is bool or (type(value) is str and "_" in value):
        raise TypeError
    number = float(value)
    if not math.isfinite(number):
        raise ValueError
    return number


def _boolean(value: Any) -> bool:
    if type(value) is str:
        value = _BOOLEANS.get(value.strip().lower())
    if value not in (0, 1):
        raise ValueError
    return bool(value)


def _text(value: Any) -> str:
    if type(value) not in (str, int, float, Decimal):
        raise TypeError
    if type(value) is Decimal and -_FIXED_DIGITS_MAX < value.adjusted() < 0:
        return f"{value:f}"  # str() would write 0.0000001 as 1E-7
    return str(value)


def _decimal(value: Any) -> Decimal:
    text = str(value)
    if "_" in text:
        raise ValueError
    return Decimal(text)


def _bytes(value: Any) -> bytes:
    return base64.b64decode(value, validate=True)


def _duration(value: Any) -> timedelta:
    """Accept seconds, or the ISO 8601 duration that pydantic and Java write."""
    if type(value) is not str:
        return timedelta(seconds=_float(value))
    if "P" in value:
        import msgspec  # noqa: PLC0415 - most services never need it

        return msgspec.convert(value, timedelta)
    seconds = _decimal(value)
    _float(seconds)  # rejects an exponent that would take minutes to expand
    return timedelta(microseconds=round(seconds.scaleb(6)))


def _array(_: type, value: Any) -> object:
    import numpy as np  # noqa: PLC0415 - the hint has imported it

    return np.array(json_text.with_floats(_of(list, value)))


def _iso(kind: type[date | time]) -> Conversion:
    """Return the conversion from ISO 8601; Python would read "1701011200" as a day in 1701."""
    parse, digits_max = kind.fromisoformat, len("HHMMSS" if issubclass(kind, time) else "YYYYMMDD")

    def moment(value: Any) -> date | time:
        made = parse(value)
        if len(value) > digits_max and value[: digits_max + 1].isdigit():
            raise ValueError
        return made

    return moment


def _timestamp(kind: Any, value: Any) -> object:
    moment = _CONVERSIONS[datetime](value)  # pandas would guess at "01/02/2024"
    return kind(moment.date().isoformat() if value.isdigit() else value)  # NumPy would read a year


_CONVERSIONS: dict[type, Conversion] = {
    int: _integer,
    float: _float,
    bool: _boolean,
    str: _text,
    datetime: _iso(datetime),
    date: _iso(date),
    time: _iso(time),
    timedelta: _duration,
    Decimal: _decimal,
    UUID: lambda value: UUID(_of(str, value)),
    bytes: _bytes,
    bytearray: lambda value: bytearray(_bytes(value)),
    memoryview: lambda value: memoryview(_bytes(value)),
}

_NUMERIC_LIBRARIES: dict[str, Callable[[Any, Any], object]] = {
    "ndarray": _array,
    "Timestamp": _timestamp,
    "datetime64": _timestamp,
    "Timedelta": lambda kind, value: kind(round(_decimal(value).scaleb(9)), "ns"),
    "timedelta64": lambda kind, value: kind(round(_decimal(value).scaleb(9)), "ns"),
}
