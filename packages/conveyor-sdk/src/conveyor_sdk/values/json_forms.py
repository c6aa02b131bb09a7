"""The JSON forms of non-JSON types, and error messages for values that have none.

- `datetime`, `date`, `time`: an ISO 8601 string.
- `timedelta`: a number of seconds.
- `Decimal`, `UUID`, paths, IP addresses: a string.
- An enum member: its value.
- A dataclass, pydantic model, mapping or `sqlite3` row: an object.
- `tuple`, `deque`, `set`, `frozenset`: an array. Sets are sorted, so that replays are identical.
- `bytes` inside a value: a base64 string.
- NumPy and pandas values: see `numeric_forms.py`.

NaN, infinities and strings with an unpaired surrogate have no JSON form. When encoding fails, a
second, slower pass finds the offending field: `lines[2].price: nan is not a JSON value`.
"""

from __future__ import annotations

import base64
import dataclasses
import enum
import json
import math
import reprlib
from collections import deque
from collections.abc import Callable, Iterable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from pathlib import PurePath
from typing import Any
from uuid import UUID

from conveyor_sdk.errors import text_of
from conveyor_sdk.values.numeric_forms import numeric_form_for, seconds_of

DEPICTED_CHARS_MAX = 1000
_INT_BITS_SHOWN = 2000
_MICROSECOND = timedelta(microseconds=1)

_Form = Callable[[Any], object]


def _sorted(values: Iterable[Any]) -> list[object]:
    try:
        return sorted(values)
    except TypeError:
        return sorted(values, key=lambda value: json.dumps(value, default=form_of))


def _base64(value: bytes | bytearray | memoryview) -> str:
    return base64.b64encode(value).decode()


_FORMS: dict[type, _Form] = {
    datetime: datetime.isoformat,
    date: date.isoformat,
    time: time.isoformat,
    timedelta: lambda value: seconds_of(value // _MICROSECOND * 1000),
    Decimal: str,
    UUID: str,
    PurePath: str,
    deque: list,
    set: _sorted,
    frozenset: _sorted,
    bytes: _base64,
    bytearray: _base64,
    memoryview: _base64,
}


def form_of(value: object) -> object:
    """Return the JSON form of a value whose type JSON does not support.

    Raises:
        TypeError: The type has no JSON form.
    """
    form = _FORMS.get(type(value))
    if form is not None:
        return form(value)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, enum.Enum):
        return value.value
    cls: type = type(value)
    if form := numeric_form_for(cls):
        return form(value)
    if cls.__module__ == "ipaddress":
        return str(value)
    for kind in type(value).__mro__:
        if kind in _FORMS:
            return _FORMS[kind](value)
    if hasattr(type(value), "keys"):  # A mapping or a database row.
        return dict(value)  # type: ignore[call-overload]
    if hasattr(cls, "model_dump"):
        return _dumped(value)
    raise TypeError(f"{kind_name(value)} is not a JSON value")


def _dumped(model: Any) -> object:
    try:
        return model.model_dump(mode="json")
    except (TypeError, ValueError) as error:  # pydantic supports neither NumPy nor NaT.
        try:
            nulls = {name: None for name, one in model if is_null(one)}
            return model.model_copy(update=nulls).model_dump(mode="json", fallback=form_of)
        except (TypeError, ValueError, AttributeError):
            raise error from None


def is_null(value: object) -> bool:
    """Whether a value is None, or a missing value of NumPy or pandas such as `NaT`."""
    kind: type = type(value)
    if kind.__name__ in ("datetime64", "timedelta64"):
        return str(value) == "NaT"
    return value is None or kind.__name__ in ("NaTType", "NAType", "MaskedConstant")


def with_text_keys(value: object) -> object:
    """Convert dictionary keys such as dates, UUIDs and NumPy integers to their JSON forms.

    Raises:
        TypeError: A part of the value has no JSON form.
        ValueError: Two keys of a dictionary have the same form.
    """
    if isinstance(value, str | int | float | None):
        return value
    if isinstance(value, list | tuple):
        return list(map(with_text_keys, value))
    if not isinstance(value, dict):
        return with_text_keys(form_of(value))
    found = {_key_form(key): with_text_keys(item) for key, item in value.items()}
    if len(found) < len(value):
        raise ValueError(f"two of the keys {depicted(list(value))} are the same in JSON")
    return found


def _key_form(key: object) -> object:
    """Return the JSON form of a key if that is a scalar, or else the key itself."""
    if isinstance(key, str | int | float | None):
        return key
    try:
        form = form_of(key)
    except TypeError:
        return key
    return key if isinstance(form, list | tuple | dict) else _key_form(form)


def fault_in(value: object) -> str:
    """Describe the part of `value` that has no JSON form, or return an empty string."""
    try:
        return _fault(value, "", ())
    except RecursionError:
        return "the value is nested too deeply"


def depicted(value: object) -> str:
    """Return a bounded `repr` of any value, for use in error messages."""
    return _depiction.repr(value)[:DEPICTED_CHARS_MAX]


class _Depiction(reprlib.Repr):
    """A length-limited `repr` that also copes with a value whose own `repr` fails."""

    def __init__(self) -> None:
        super().__init__()
        self.maxdict = self.maxlist = self.maxtuple = self.maxset = self.maxfrozenset = 20
        self.maxstring = self.maxlong = 60
        self.maxother = 300
        self.maxlevel = 4

    def repr_bytes(self, value: bytes, level: int) -> str:
        """Return a prefix of the bytes and their total length."""
        if len(value) <= self.maxstring:
            return repr(value)
        return f"{value[: self.maxstring]!r}... of {len(value)} bytes"

    def repr_int(self, value: int, level: int) -> str:
        """Format an integer. Python refuses to convert very long ones to a string."""
        if value.bit_length() > _INT_BITS_SHOWN:
            return f"an integer of {value.bit_length()} bits"
        return super().repr_int(value, level)

    def repr_instance(self, value: Any, level: int) -> str:
        """Format a dataclass field by field, so that the limits apply to each field."""
        if isinstance(value, type) or not dataclasses.is_dataclass(value) or level <= 0:
            return super().repr_instance(value, level)
        names = [field.name for field in dataclasses.fields(value)][: self.maxdict]
        fields = [f"{name}={self.repr1(getattr(value, name, None), level - 1)}" for name in names]
        return f"{type(value).__name__}({', '.join(fields)})"


_depiction = _Depiction()


def _fault(value: object, path: str, above: tuple[int, ...]) -> str:
    """Search `value` for a fault. `above` holds its containers' IDs, to detect cycles."""
    where = f"{path}: " if path else ""
    if isinstance(value, str):
        return (
            "" if _is_unicode(value) else f"{where}{depicted(value)} contains an unpaired surrogate"
        )
    if isinstance(value, float):
        return "" if math.isfinite(value) else f"{where}{float.__repr__(value)} is not a JSON value"
    if value is None or isinstance(value, int):
        try:
            int.__repr__(value or 0)
        except ValueError:
            return f"{where}{depicted(value)} has too many digits"
        return ""
    if id(value) in above:
        return f"{where}the value contains itself"
    above = (*above, id(value))
    if isinstance(value, dict):
        for key, item in value.items():
            if not isinstance(_key_form(key), str | int | float | None):
                return (
                    f"{where}the key {depicted(key)} is {kind_name(key)}; JSON keys must be strings"
                )
            inner = f"{path}.{key}" if path else str(key)
            if fault := _fault(key, path, above) or _fault(item, inner, above):
                return fault
        return ""
    if isinstance(value, list | tuple):
        faults = (_fault(item, f"{path}[{place}]", above) for place, item in enumerate(value))
        return next(filter(None, faults), "")
    try:
        return _fault(form_of(value), path, above)
    except Exception as error:  # Conversion can run user code, which may raise anything.
        return f"{where}{text_of(error)}"


def _is_unicode(text: str) -> bool:
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def kind_name(value: object) -> str:
    """Return the name of a value's type with an indefinite article, for messages."""
    return with_article(type(value).__name__)


def with_article(noun: str) -> str:
    """Return a noun with its article."""
    return f"{'an' if noun[:1].lower() in 'aeiou' else 'a'} {noun}"
