"""Keyed values: a dictionary stored in the state table."""

from __future__ import annotations

from collections.abc import Hashable, ItemsView, Iterator, Mapping, MutableMapping, ValuesView
from typing import Any, Protocol

from conveyor_sdk.state.backends.state_table import Entry
from conveyor_sdk.state.backends.state_text import key_of, key_text, value_of
from conveyor_sdk.state.entries import Entries
from conveyor_sdk.state.lifetime import Lifetime
from conveyor_sdk.state.value_types import ValueType


class KeyedValues(MutableMapping[Any, Any]):
    """A persistent dictionary, as returned by `State.values`.

    Keys and values must have a JSON form. Values are returned as copies, so assign a value again
    after changing it.
    """

    def __init__(self, entries: Entries, lifetime: Lifetime, value_type: ValueType) -> None:
        self._entries = entries
        self._text = value_type.text
        self._lifetime = lifetime
        self._now = lifetime.now

    def __getitem__(self, key: Hashable) -> Any:
        return value_of(self._entry(key).value)

    def __setitem__(self, key: Hashable, value: object) -> None:
        self._entries.put(Entry(key_text(key), 0, self._lifetime.end(), self._text(value)))

    def __delitem__(self, key: Hashable) -> None:
        self._entries.drop(self._entry(key))

    def add(self, numbers: Mapping[Any, int | float]) -> None:
        """Add numbers to the values of their keys. A missing key counts as 0.

        All keys are read together, which makes this efficient in a batch handler.

        ```python
        words.add(Counter(" ".join(lines).split()))
        ```

        Raises:
            TypeError: A value is not a number.
        """
        texts, now, end = list(map(key_text, numbers)), self._now, self._lifetime.end()
        if len(set(texts)) < len(texts):  # such as "tea" and b"tea"
            for key, number in numbers.items():
                self[key] = self.get(key, 0) + number
            return
        self._entries.put_all(
            [
                Entry._make((text, 0, end, self._text(number)))
                if known is None or known.end <= now
                else Entry._make((text, 0, end, self._text(value_of(known.value) + number)))
                for text, number, known in zip(
                    texts, numbers.values(), self._entries.of_each(texts), strict=True
                )
            ]
        )

    def __iter__(self) -> Iterator[Any]:
        return map(key_of, self._entries.keys(self._now))

    def items(self) -> ItemsView[Any, Any]:
        """Return a view of the keys and values. Iterating reads them in one query."""
        return AllItems(self)

    def values(self) -> ValuesView[Any]:
        """Return a view of the values. Iterating reads them in one query."""
        return AllValues(self)

    def clear(self) -> None:
        """Delete all keys."""
        for key in list(self):
            del self[key]

    def all_items(self) -> Iterator[tuple[Any, Any]]:
        """Yield the keys and values, from a snapshot taken when iteration starts."""
        for entry in self._entries.lasting(self._now):
            yield key_of(entry.key), value_of(entry.value)

    def __len__(self) -> int:
        return len(self._entries.keys(self._now))

    def _entry(self, key: Hashable) -> Entry:
        found = self._entries.at(key_text(key), 0)
        if found is None or found.end <= self._now:
            raise KeyError(key)
        return found


class _ReadAtOnce(Protocol):
    def all_items(self) -> Iterator[tuple[Any, Any]]: ...


class AllItems(ItemsView[Any, Any]):
    """An items view that reads all items in one query."""

    _mapping: _ReadAtOnce

    def __iter__(self) -> Iterator[tuple[Any, Any]]:
        return self._mapping.all_items()


class AllValues(ValuesView[Any]):
    """A values view that reads all values in one query."""

    _mapping: _ReadAtOnce

    def __iter__(self) -> Iterator[Any]:
        return (value for _, value in self._mapping.all_items())
