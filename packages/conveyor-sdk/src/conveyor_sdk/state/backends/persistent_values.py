"""Values that a stage keeps until it deletes them, as a process remembers them.

Most are counts and change with every call, so they are remembered as what they are, and not as the
JSON that the table has. In a dictionary of them

* a key is a text or a whole number, any other one a tuple with its JSON,
* a value is a number, a text, True, False or None, any other one a tuple with its JSON,
* and the empty tuple says that there is no value.

The JSON of that dictionary's keys and values has all that is needed to make it again: tuples are
arrays there.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import Any

from conveyor_sdk.state.backends.state_table import Changes, Entry, Spot
from conveyor_sdk.state.backends.state_text import key_of, key_text, value_of, value_text

FOREVER = 2**63 - 1
"""The end of an entry that stays until it is deleted."""
GONE: tuple[str, ...] = ()

Key = str | int | tuple[str]
Value = str | float | None | tuple[str, ...]
Values = Mapping[Key, Value]


def form_of_text(text: str) -> Key:
    """Return the key of a stored text as it is remembered."""
    known = key_of(text)
    return known if type(known) is int or type(known) is str else (text,)


def value_form(value: object, text: Callable[[object], str] = value_text) -> Value:
    """Return a value as it is remembered; `text` returns its JSON.

    Raises:
        TypeError: See `value_text`.
        ValueError: The same.
    """
    if value is None or type(value) is int or type(value) is bool:
        return value
    if type(value) is str and value.isprintable():
        return value
    if type(value) is float and math.isfinite(value):
        return value
    return (text(value),)


def value_from(form: Value) -> Any:
    """Return a value that is there."""
    return value_of(form[0]) if type(form) is tuple else form


def text_of(key: Key, value: Value) -> tuple[str, str]:
    """Return the key and the value, which is there, as the table has them."""
    return (
        key[0] if type(key) is tuple else key_text(key),
        value[0] if type(value) is tuple else value_text(value),
    )


def changes_from(values: Values) -> dict[Spot, Entry | None]:
    """Return values as entries of the table."""
    changes: dict[Spot, Entry | None] = {}
    for key, value in values.items():
        text, value_there = text_of(key, None if value == GONE else value)
        spot = text, 0
        changes[spot] = None if value == GONE else Entry(*spot, FOREVER, value_there)
    return changes


def values_from(changes: Changes) -> dict[Key, Value] | None:
    """Return entries as values; None: some have a start or an end."""
    if any(entry is not None and entry[1:3] != (0, FOREVER) for entry in changes.values()):
        return None
    return {
        form_of_text(key): GONE if entry is None else value_form(value_of(entry.value))
        for (key, _), entry in changes.items()
    }
