"""The dictionary that `State.values` returns when `of=` is given."""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Mapping
from typing import Any

from conveyor_sdk.state.backends.state_text import key_text, value_of
from conveyor_sdk.state.keyed.keyed_values import KeyedValues
from conveyor_sdk.state.value_types import DeclaredType

_MISSING: Any = object()


class TypedDictionary(KeyedValues):
    """A `KeyedValues` that converts the values of an untyped one.

    Args:
        stored: The untyped dictionary with the same name.
        declared: The type of the values.
    """

    def __init__(self, stored: KeyedValues, declared: DeclaredType) -> None:
        self._stored = stored
        self._declared = declared
        self._plain = declared.hint if declared.hint in (int, str, bool) else None
        """The declared type, if its instances are stored and returned as they are."""

    def get(self, key: Any, default: Any = None) -> Any:
        """Return the value of a key."""
        stored = self._stored.get(key, _MISSING)
        if stored is _MISSING:
            return default
        return stored if type(stored) is self._plain else self._declared.read(stored, key_text(key))

    def __getitem__(self, key: Hashable) -> Any:
        value = self.get(key, _MISSING)
        if value is _MISSING:
            raise KeyError(key)
        return value

    def __contains__(self, key: object) -> bool:
        return key in self._stored

    def __setitem__(self, key: Hashable, value: object) -> None:
        is_plain = type(value) is self._plain
        self._stored[key] = value if is_plain else value_of(self._declared.text(value))

    def __delitem__(self, key: Hashable) -> None:
        del self._stored[key]

    def add(self, numbers: Mapping[Any, Any]) -> None:
        """Add numbers to the values of their keys; see `KeyedValues.add`."""
        if self._plain is int and {int}.issuperset(map(type, numbers.values())):
            self._stored.add(numbers)
            return
        for key, number in numbers.items():
            before = self.get(key, _MISSING)
            self[key] = number if before is _MISSING else before + number

    def all_items(self) -> Iterator[tuple[Any, Any]]:
        """Yield keys with their values; see `KeyedValues.all_items`."""
        for key, stored in self._stored.all_items():
            yield key, self._declared.read(stored, key_text(key))

    def __iter__(self) -> Iterator[Any]:
        return iter(self._stored)

    def __len__(self) -> int:
        return len(self._stored)
