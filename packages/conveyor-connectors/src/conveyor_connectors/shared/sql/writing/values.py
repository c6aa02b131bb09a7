"""Converts single values to the type of a column, or says why they do not fit.

Databases round, truncate and guess silently: `1.5` into an integer, a third decimal place, a time
without a zone. So values are converted here, and only rounding to a float is allowed.

The result is a string for text, JSON, UUIDs and types that the database parses, and otherwise the
usual Python type. A timestamp with a time zone is in UTC.
"""

from __future__ import annotations

import base64
import math
import re
from collections.abc import Callable
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec

from conveyor_connectors.shared.sql.schema import Column

_NUMBER = re.compile(r"[+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]{1,9})?")
_NANOSECONDS = re.compile(r"[.,][0-9]{6}0*[1-9]")
_DIGITS_MAX = 1000
_FLAGS: dict[object, bool] = {
    0: False,
    1: True,
    "0": False,
    "1": True,
    "false": False,
    "true": True,
}
_NOT_FINITE = ("nan", "inf", "infinity")
_encode = msgspec.json.Encoder(decimal_format="number").encode


class MisfitError(ValueError):
    """A column cannot store a value. The message continues "it"."""


class KeyText(str):
    """A record's key, which a binary column takes unchanged rather than as base64."""

    __slots__ = ()


def converted(values: list[Any], column: Column) -> tuple[list[Any], dict[int, str]]:
    """Return the values for a column, and by index the reason for each that does not fit."""
    if _fit_unchanged(values, column):
        return values, {}
    convert, faults = _CONVERTERS[column.kind], {}
    results: list[Any] = [None] * len(values)
    for index, value in enumerate(values):
        if value is not None:
            try:
                results[index] = convert(value, column)
            except MisfitError as error:
                faults[index] = str(error)
            except (ValueError, TypeError, ArithmeticError, RecursionError):
                faults[index] = f"is not {_EXPECTED.get(column.kind, 'valid there')}"
    return results, faults


def _fit_unchanged(values: list[Any], column: Column) -> bool:
    if column.kind == "verbatim":
        return set(map(type, values)) <= {str, type(None)}
    wanted = {"text": str, "integer": int, "boolean": bool}.get(column.kind)
    if wanted is None or not set(map(type, values)) <= {wanted, type(None)}:
        return False
    some = list(filter(None, values))
    if wanted is int and some:
        return min(some) in column.integers and max(some) in column.integers
    return wanted is not str or "\0" not in "".join(some)


def _text(value: Any, column: Column) -> str:
    if isinstance(value, bytes):
        raise MisfitError("is binary")
    if isinstance(value, date | time):
        return value.isoformat()
    text = value if isinstance(value, str) else _json(value, column)
    if "\0" in text:
        raise MisfitError("contains a NUL character")
    return str(text)


def _number(value: Any) -> Decimal:
    if type(value) not in (int, float, Decimal) and not _NUMBER.fullmatch(value):
        raise ValueError
    number = Decimal(repr(value) if type(value) is float else value)
    if not number.is_finite():
        raise ValueError
    if abs(number.adjusted()) > _DIGITS_MAX:
        raise MisfitError("is out of range")
    return number


def _integer(value: Any, column: Column) -> int:
    if type(value) is not int:
        number = _number(value)
        value = int(value if type(value) is float else number)
        if number != number.to_integral_value():
            raise ValueError
    if value not in column.integers:
        raise MisfitError("is out of range")
    return int(value)


def _float(value: Any, column: Column) -> float:
    if type(value) is float or (type(value) is str and value.lower().lstrip("+-") in _NOT_FINITE):
        return float(value)
    number = float(value if type(value) is Decimal else _number(value))
    if math.isinf(number):
        raise MisfitError("is out of range")
    if type(value) is int and number != value:
        raise MisfitError("has more digits than a float")
    return number


def _decimal(value: Any, column: Column) -> Decimal:
    number = _number(value)
    whole, _, fraction = f"{number:f}".lstrip("-").partition(".")
    whole, fraction = whole.lstrip("0"), fraction.rstrip("0")
    scale = column.scale
    if scale is not None and (len(fraction) > max(scale, 0) or (scale < 0 and number % 10**-scale)):
        raise MisfitError(f"has more than {scale} decimal places")
    if column.precision is not None and len(whole) > max(column.precision - (scale or 0), 0):
        raise MisfitError("is out of range")
    is_integer = not fraction and len(whole) < 19 and "." not in f"{number:f}"
    if column.bits == 53 and not is_integer and Decimal(repr(float(number))) != number:
        raise MisfitError("has more digits than a float, as which SQLite would store it")
    return number


def _boolean(value: Any, column: Column) -> bool:
    if (flag := _FLAGS.get(value.lower() if isinstance(value, str) else value)) is None:
        raise ValueError
    return flag


def _date(value: Any, column: Column) -> date:
    return value if type(value) is date else date.fromisoformat(value)


def _parsed(value: Any, kind: Any, column: Column) -> Any:
    if not isinstance(value, kind):
        if _NANOSECONDS.search(value):
            raise MisfitError("has fractions of a microsecond")
        value = kind.fromisoformat(value)
    if column.scale is not None and value.microsecond % 10 ** max(6 - column.scale, 0):
        raise MisfitError(f"has more than {column.scale} fractional digits")
    return value


def _time(value: Any, column: Column) -> time:
    moment: time = _parsed(value, time, column)
    if moment.tzinfo is not None:
        raise MisfitError("has a time zone")
    return moment


def _timestamp(value: Any, column: Column) -> datetime:
    moment: datetime = _parsed(
        value.isoformat() if type(value) is date else value, datetime, column
    )
    if moment.utcoffset():
        raise MisfitError("has a time zone other than UTC")
    return moment.replace(tzinfo=None)


def _timestamptz(value: Any, column: Column) -> datetime:
    moment: datetime = _parsed(value, datetime, column)
    if moment.tzinfo is None:
        raise MisfitError("has no time zone")
    return moment.astimezone(UTC)


def _binary(value: Any, column: Column) -> bytes:
    if isinstance(value, KeyText):
        return value.encode()
    return value if isinstance(value, bytes) else base64.b64decode(value, validate=True)


def _json(value: Any, column: Column) -> str:
    text = _encode(value)
    if b"null" in text and not _is_finite(value):
        raise MisfitError("contains NaN or an infinity, which JSON lacks")
    return text.decode()


def _is_finite(value: object) -> bool:
    if isinstance(value, dict | list | tuple):
        return all(map(_is_finite, value.values() if isinstance(value, dict) else value))
    return not isinstance(value, float) or math.isfinite(value)


def _uuid(value: Any, column: Column) -> str:
    return str(UUID(bytes=value) if isinstance(value, bytes) else UUID(_text(value, column)))


def _array(value: Any, column: Column) -> str:
    """Return a PostgreSQL array literal. A string is taken to be one already."""
    if not isinstance(value, list):
        return _text(value, column)

    def item(one: Any) -> str:
        if one is None:
            return "NULL"
        is_json = column.declared.startswith("json")
        if isinstance(one, list) and not is_json:
            return _array(one, column)
        if column.declared.startswith("bytea"):
            one = f"\\x{_binary(one, column).hex()}"
        text = _json(one, column) if is_json else _text(one, column)
        return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'

    return "{" + ",".join(map(item, value)) + "}"


def _any(value: Any, column: Column) -> object:
    if isinstance(value, bool | bytes):
        return value
    if isinstance(value, int):
        return _integer(value, column)
    if isinstance(value, float | Decimal) and math.isfinite(value):
        return float(value) if _number(float(value)) == _number(value) else str(value)
    return _text(value, column)


_CONVERTERS: dict[str, Callable[[Any, Column], object]] = {
    "text": _text,
    "other": _text,
    "verbatim": _text,
    "integer": _integer,
    "float": _float,
    "decimal": _decimal,
    "boolean": _boolean,
    "date": _date,
    "time": _time,
    "timestamp": _timestamp,
    "timestamptz": _timestamptz,
    "binary": _binary,
    "json": _json,
    "nested": _json,
    "uuid": _uuid,
    "array": _array,
    "any": _any,
}
_EXPECTED = {
    "integer": "an integer",
    "float": "a number",
    "decimal": "a finite number",
    "boolean": "true or false",
    "date": "a date like 2025-01-31",
    "time": "a time like 13:45:00",
    "timestamp": "a timestamp like 2025-01-31T13:45:00",
    "timestamptz": "a timestamp like 2025-01-31T13:45:00Z",
    "binary": "base64",
    "uuid": "a UUID",
}
