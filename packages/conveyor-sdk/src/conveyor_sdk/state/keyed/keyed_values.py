"""A dictionary that a stage keeps: values by key, in the state's table."""

from __future__ import annotations

from collections.abc import Hashable, ItemsView, Iterator, Mapping, MutableMapping, ValuesView
from typing import Any, Protocol

from conveyor_sdk.state.backends.state_table import Entry
from conveyor_sdk.state.backends.state_text import key_of, key_text, value_of
from conveyor_sdk.state.entries import Entries
from conveyor_sdk.state.lifetime import Lifetime
from conveyor_sdk.state.value_types import ValueType


class KeyedValues(MutableMapping[Any, Any]):
    """What `State.values` returns: a dictionary whose keys and values are what JSON has a form for.

    A value that was read is a copy: to change it, set it again.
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
        """Add numbers to the values of their keys; a key that is not there had 0.

        So a handler of batches counts at once what is in them: all keys are read together.

            words.add(Counter(" ".join(lines).split()))

        Raises:
            TypeError: A value is no number.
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
        """Return keys with their values; to go through them reads all at once."""
        return AllItems(self)

    def values(self) -> ValuesView[Any]:
        """Return the values, in the same way."""
        return AllValues(self)

    def clear(self) -> None:
        """Forget all keys."""
        for key in list(self):
            del self[key]

    def all_items(self) -> Iterator[tuple[Any, Any]]:
        """Yield keys with their values, as they are at the first one."""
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
    """What `items` returns of a dictionary that reads all of them at once."""

    _mapping: _ReadAtOnce

    def __iter__(self) -> Iterator[tuple[Any, Any]]:
        return self._mapping.all_items()


class AllValues(ValuesView[Any]):
    """What its `values` returns."""

    _mapping: _ReadAtOnce

    def __iter__(self) -> Iterator[Any]:
        return (value for _, value in self._mapping.all_items())
