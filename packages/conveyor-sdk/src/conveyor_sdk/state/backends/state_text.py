"""Keys and values of states as the table stores them: JSON, so that SQL can read them."""

from __future__ import annotations

import base64
from collections.abc import Hashable, Iterable
from decimal import Context, Decimal
from typing import Any

from conveyor_sdk.values import json_text

_PLAIN = frozenset({str, int, float, bool, type(None)})
_CANONICAL = frozenset({str, int, bool, type(None)})
_BYTES = "$bytes"
"""The only field of the JSON object that represents a key which is not UTF-8."""
_EXPONENT_MAX = 100
"""A `Decimal` key of a larger magnitude keeps its exponent."""


class CanonicalKey(str):
    """The text of a key that has several spellings, such as `1` for the key `1.0`.

    Attributes:
        literal: The text of the key as given. Release 0.2.0 stored entries under it.
    """

    __slots__ = ("literal",)
    literal: str


def key_text(key: Hashable) -> str:
    """Encode a key. Equal numbers of one type, and `1` and `1.0`, have the same text.

    Raises:
        TypeError: The key's type has no JSON form.
        ValueError: The key's value has no JSON form.
    """
    if type(key) is int:
        return str(key)
    if type(key) is bytes:
        try:
            key = key.decode()
        except UnicodeDecodeError:
            return f'{{"{_BYTES}":"{base64.b64encode(key).decode()}"}}'  # type: ignore[arg-type]
    if type(key) is str:  # JSON escapes nothing in an alphanumeric string
        return f'"{key}"' if key.isalnum() else json_text.dumps(key).decode()
    literal, canonical = json_text.dumps(key).decode(), _canonical(key)
    if canonical is key or (text := json_text.dumps(canonical).decode()) == literal:
        return literal
    found = CanonicalKey(text)
    found.literal = literal
    return found


def literal_text(text: str) -> str:
    """Return a result of `key_text` in the spelling of the key that was given."""
    return text.literal if isinstance(text, CanonicalKey) else text


def _canonical(key: object) -> object:
    if isinstance(key, float):
        return int(key) if key.is_integer() else key
    if isinstance(key, Decimal) and key.is_finite():
        exact = Context(prec=len(key.as_tuple().digits))
        short = key.normalize(exact) if key else Decimal(0)
        return format(short, "f") if abs(short.adjusted()) <= _EXPONENT_MAX else str(short)
    if isinstance(key, tuple | list) and not _CANONICAL.issuperset(map(type, key)):
        return list(map(_canonical, key))
    return key


def key_of(text: str) -> Any:
    """Return the key of a stored text; arrays become tuples, which are hashable."""
    return _hashable(json_text.loads(text.encode()))


def _hashable(value: object) -> object:
    if isinstance(value, list):
        return tuple(map(_hashable, value))
    if isinstance(value, dict) and value.keys() == {_BYTES}:
        return base64.b64decode(value[_BYTES])
    return value


def value_text(value: object) -> str:
    """Encode a value for storage.

    Raises:
        TypeError: The value has no JSON form, or contains a dictionary with non-string keys, which
            JSON would change.
        ValueError: The value has no JSON form.
    """
    if type(value) is int:  # The fast path for counters, which change most often.
        return str(value)
    changed_type(value)
    return json_text.dumps(value).decode()


def changed_type(value: object) -> type | None:
    """Return a type within `value` that JSON does not preserve, or None if there is none.

    Raises:
        TypeError: The value contains a dictionary with non-string keys.
    """
    kind = type(value)
    if kind in _PLAIN:
        return None
    if isinstance(value, dict):
        for key in value:
            if not isinstance(key, str):
                raise TypeError(
                    f"the dictionary key {key!r} must be a string, because state is stored as JSON"
                )
        inner: Iterable[object] = value.values()
    elif isinstance(value, list | tuple):
        inner = value
    else:
        return kind
    found = None if kind is dict or kind is list else kind
    if not _PLAIN.issuperset(map(type, inner)):
        for one in inner:
            found = changed_type(one) or found
    return found


def value_of(text: str) -> Any:
    """Return the value of a stored text."""
    if text.isdecimal():
        return int(text)
    return json_text.loads(text.encode())
