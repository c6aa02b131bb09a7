"""The cached form of persistent values, which a stage keeps until it deletes them.

Most such values are counters that change with every call, so they are cached as Python values
rather than as the table's JSON:

- A key is a string or an integer. Any other key is a tuple that holds its JSON.
- A value is a number, a string, a boolean or None. Any other value is a tuple that holds its JSON.
- The empty tuple means that the key has no value.

These keys and values survive a round trip through JSON, in which the tuples are arrays.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import Any

from conveyor_sdk.state.backends.state_table import Changes, Entry, Spot
from conveyor_sdk.state.backends.state_text import key_of, key_text, value_of, value_text

FOREVER = 2**63 - 1
"""The end time of an entry that never expires."""
GONE: tuple[str, ...] = ()

Key = str | int | tuple[str]
Value = str | float | None | tuple[str, ...]
Values = Mapping[Key, Value]


def form_of_text(text: str) -> Key:
    """Convert a stored key to its cached form."""
    known = key_of(text)
    return known if type(known) is int or type(known) is str else (text,)


def value_form(value: object, text: Callable[[object], str] = value_text) -> Value:
    """Convert a value to its cached form. `text` encodes a value as JSON.

    Raises:
        TypeError: See `value_text`.
        ValueError: See `value_text`.
    """
    if value is None or type(value) is int or type(value) is bool:
        return value
    if type(value) is str and value.isprintable():
        return value
    if type(value) is float and math.isfinite(value):
        return value
    return (text(value),)


def value_from(form: Value) -> Any:
    """Convert a cached value, which must not be `GONE`, back to the value."""
    return value_of(form[0]) if type(form) is tuple else form


def text_of(key: Key, value: Value) -> tuple[str, str]:
    """Convert a cached key and value, which must not be `GONE`, to their stored forms."""
    return (
        key[0] if type(key) is tuple else key_text(key),
        value[0] if type(value) is tuple else value_text(value),
    )


def changes_from(values: Values) -> dict[Spot, Entry | None]:
    """Convert cached values to table entries."""
    changes: dict[Spot, Entry | None] = {}
    for key, value in values.items():
        text, value_there = text_of(key, None if value == GONE else value)
        spot = text, 0
        changes[spot] = None if value == GONE else Entry(*spot, FOREVER, value_there)
    return changes


def values_from(changes: Changes) -> dict[Key, Value] | None:
    """Convert entries to cached values, or return None if any has a start or an end."""
    if any(entry is not None and entry[1:3] != (0, FOREVER) for entry in changes.values()):
        return None
    return {
        form_of_text(key): GONE if entry is None else value_form(value_of(entry.value))
        for (key, _), entry in changes.items()
    }
