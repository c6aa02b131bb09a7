"""Recognizes state values that certainly read back unchanged, so that they need no round trip."""

from __future__ import annotations

import typing
from collections.abc import Callable
from typing import Any

_SCALARS = (int, str, float, bool)

Copier = Callable[[Any], Any]
"""Returns a value as it would read back from its JSON, or None if that is not certain."""


def integer_format(hint: Any) -> str:
    """Return the `%` format that writes a tuple of integers as JSON; empty for any other type."""
    items = typing.get_args(hint)
    if typing.get_origin(hint) is tuple and set(items) == {int}:
        return f"[{','.join(['%d'] * len(items))}]"
    return ""


def copier_for(hint: Any) -> Copier | None:
    """Return the copier for a flat tuple, list or dictionary type, or None for any other type."""
    kind, items = typing.get_origin(hint) or hint, typing.get_args(hint)
    if kind is dict and items:
        if items[0] is not str:
            return None
        items = items[1:]
    if not all(item in _SCALARS for item in items):
        return None
    if kind is tuple and items:
        return lambda value: (
            value if type(value) is tuple and tuple(map(type, value)) == items else None
        )
    are_allowed, are_strings = frozenset(items[:1] or _SCALARS).issuperset, {str}.issuperset
    if kind is list:
        return lambda value: (
            value.copy() if type(value) is list and are_allowed(map(type, value)) else None
        )
    if kind is dict:
        return lambda value: (
            value.copy()
            if type(value) is dict
            and are_strings(map(type, value))
            and are_allowed(map(type, value.values()))
            else None
        )
    return None
