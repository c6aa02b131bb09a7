"""Converts a value to the scalar type of a Delta column, or rejects it.

A column accepts its own Python type and the JSON form in which that type travels between stages
(`json_forms.py`). A conversion changes no value, except that a float is rounded to a 32-bit column.
"""

from __future__ import annotations

import logging
import math
import re
import struct
from collections.abc import Callable
from datetime import UTC, date, datetime, time
from decimal import Context, Decimal, Inexact, InvalidOperation
from functools import cache, partial
from typing import Any

import pyarrow as pa

from conveyor_sdk.values.json_forms import form_of, kind_name
from conveyor_sdk.values.typed_scalars import EXACT_FLOATS_BELOW, conversion_for

_log = logging.getLogger("conveyor_sdk.databases.delta_scalars")

Converter = Callable[[Any], object]
"""Takes a value of one of `SCALARS`. Raises `ValueError` with the reason if it does not fit."""

SCALARS = frozenset({bool, int, float, str, bytes, Decimal, date, datetime, time})

_DOUBLE_DIGITS = 15
_FLOAT_DIGITS_MAX = 9
_FLOAT_ERROR = 1e-6
_FLOAT = struct.Struct("<f")
_BELOW_MICROSECONDS = re.compile(r"[.,][0-9]{6}0*[1-9]")


@cache
def converter_for(kind: pa.DataType, length: int | None = None) -> Converter:
    """Return the converter of a column type; `length` is the limit of a CHAR or VARCHAR."""
    if pa.types.is_integer(kind):
        return partial(_integer, 2 ** (kind.bit_width - 1))
    if pa.types.is_decimal(kind):
        exact = Context(kind.precision, traps=[Inexact, InvalidOperation])
        return partial(_decimal, Decimal(f"1e{-kind.scale}"), exact)
    if pa.types.is_timestamp(kind):
        return partial(_timestamp, kind.tz is not None)
    if length is not None:
        return partial(_varchar, length)
    converters: dict[pa.DataType, Converter] = {
        pa.bool_(): partial(_expect, (bool,)),
        pa.float32(): _float,
        pa.float64(): _double,
        pa.string(): _string,
        pa.binary(): partial(_parsed, bytes, "base64"),
        pa.date32(): partial(_parsed, date, "an ISO 8601 date"),
    }
    return converters.get(kind, partial(_expect, ()))


def _expect(kinds: tuple[type, ...], value: Any) -> Any:
    if type(value) not in kinds:
        raise ValueError(f"is {kind_name(value)}. Convert it in the handler")
    return value


def _parsed(kind: type, form: str, value: Any) -> Any:
    if type(value) is not str:
        return _expect((kind,), value)
    convert = conversion_for(kind)
    assert convert is not None
    try:
        return convert(value)
    except (ValueError, ArithmeticError):
        raise ValueError(f"is not {form}") from None


def _integer(limit: int, value: Any) -> int:
    if type(value) is not int:
        _expect((float, Decimal), value)
        if not Decimal(value).is_finite() or (-limit <= value < limit and value != int(value)):
            raise ValueError("is not a whole number. Round it, or use a column of another type")
        if type(value) is float and EXACT_FLOATS_BELOW < abs(value) < limit:
            raise ValueError("is a float that may have lost digits. Pass an int")
    if not -limit <= value < limit:
        raise ValueError(f"is outside the range {-limit} to {limit - 1}")
    return int(value)


def _double(value: Any) -> float:
    if type(value) is float:
        return value
    exact = Decimal(_expect((int, Decimal), value))
    number = float(exact)
    if not exact.is_nan() and exact not in (Decimal(number), Decimal(repr(number))):
        raise ValueError("would be rounded. Pass float(value) if that is acceptable")
    return number


def _float(value: Any) -> float:
    """Round a float as the column's type implies; an exact number must keep its digits."""
    number = _double(value)
    try:
        stored: float = _FLOAT.unpack(_FLOAT.pack(number))[0]
    except OverflowError:
        raise ValueError("is outside the range of a 32-bit float") from None
    if stored == number or math.isnan(number):
        return stored
    if type(value) is float and math.isclose(stored, number, rel_tol=_FLOAT_ERROR):
        return stored
    if type(value) is Decimal:
        for digits in range(1, _FLOAT_DIGITS_MAX + 1):
            if float(f"{stored:.{digits}g}") == number:
                return stored
    raise ValueError("would be rounded to 32 bits. Pass numpy.float32(value) if that is acceptable")


def _decimal(step: Decimal, exact: Context, value: Any) -> Decimal:
    if type(value) is float:
        if float(f"{value:.{_DOUBLE_DIGITS}g}") != value:
            raise ValueError("is a float that may have lost digits. Pass a Decimal or a string")
        value = repr(value)
    number: Decimal = (
        Decimal(value) if type(value) is int else _parsed(Decimal, "a decimal number", value)
    )
    if not number.is_finite():
        raise ValueError("is not a finite number")
    try:
        return number.quantize(step, context=exact)
    except Inexact:
        raise ValueError("has too many decimal places. Round it with quantize()") from None
    except InvalidOperation:
        raise ValueError("has too many digits before the decimal point") from None


def _timestamp(has_zone: bool, value: Any) -> datetime:
    moment: datetime = _parsed(datetime, "an ISO 8601 timestamp", value)
    if type(value) is str and _BELOW_MICROSECONDS.search(value):
        raise ValueError("has nanoseconds. Round it to microseconds")
    if moment.utcoffset() is None:
        if not has_zone:
            return moment
        if type(value) is str:
            raise ValueError("has no time zone. Set one, as in value.replace(tzinfo=UTC)")
        _warn_of_naive_datetimes()
        return moment.replace(tzinfo=UTC)
    if not has_zone:
        raise ValueError("has a time zone, which the column cannot store. Remove it in the handler")
    try:
        return moment.astimezone(UTC)
    except OverflowError:
        raise ValueError("is outside the years 1 to 9999 in UTC") from None


@cache
def _warn_of_naive_datetimes() -> None:
    """Release 0.2.0 accepted them, and those of `utcnow()` are stored correctly."""
    _log.warning(
        "A datetime without a time zone is written to a Delta `timestamp` column, and is taken as"
        " UTC. If it is a local time, set its time zone in the handler."
    )


def _string(value: Any) -> str:
    if type(value) is not str:
        return str(form_of(_expect((Decimal, date, datetime, time, bytes), value)))
    if not value.isascii():
        try:
            value.encode()
        except UnicodeEncodeError:
            raise ValueError("contains an unpaired surrogate") from None
    return value


def _varchar(length: int, value: Any) -> str:
    text = _string(value)
    if len(text) > length:
        raise ValueError(f"is longer than the limit of {length} characters")
    return text
