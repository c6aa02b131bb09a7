"""Keyed lists, to which an item is appended without reading or writing the others.

Each item is an entry whose `start` is its sequence number, starting at 1. Entry 0 is the list's
head, which holds the last number and whether all items are free of a TTL. The head expires with the
longest-lived item, so no number is reused.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterable, Iterator
from typing import Any

from conveyor_sdk.state.backends.state_table import Entry
from conveyor_sdk.state.backends.state_text import key_text, value_of, value_text
from conveyor_sdk.state.entries import Entries
from conveyor_sdk.state.keyed.keyed_collections import KeyedCollections, drop_all
from conveyor_sdk.state.lifetime import EARLIEST, Lifetime
from conveyor_sdk.state.value_types import UNTYPED, ValueType


class KeyedList(Collection[Any]):
    """The list of one key, in append order. Items must have a JSON form.

    Iterating reads the whole list, and yields copies of the items.
    """

    def __init__(
        self, entries: Entries, lifetime: Lifetime, key: str, value_type: ValueType = UNTYPED
    ) -> None:
        self._type = value_type
        self._entries = entries
        self._lifetime = lifetime
        self._key = key

    def append(self, item: object) -> None:
        """Append an item.

        Raises:
            TypeError: The item's type has no JSON form.
            ValueError: The item's value has no JSON form.
        """
        self.extend([item])

    def extend(self, items: Iterable[object]) -> None:
        """Append several items."""
        texts = list(map(self._type.text, items))
        if not texts:
            return
        (last, is_whole, until), end = self._head(), self._lifetime.end(is_final=True)
        self._entries.put_all(
            [Entry(self._key, number, end, text) for number, text in enumerate(texts, last + 1)]
        )
        head = value_text([last + len(texts), is_whole and not self._lifetime.is_limited])
        self._entries.put(Entry(self._key, 0, max(end, until), head))

    def clear(self) -> None:
        """Delete all items."""
        drop_all(self._entries, self._key)

    def __iter__(self) -> Iterator[Any]:
        last, _, _ = self._head()
        found = self._entries.of_key(self._key, 1, last, self._lifetime.now) if last else []
        return (self._type.read(value_of(entry.value), self._key) for entry in found)

    def __len__(self) -> int:
        last, is_whole, _ = self._head()
        return last if is_whole else self._entries.count(self._key, 1, last, self._lifetime.now)

    def __bool__(self) -> bool:
        return self._head()[2] > self._lifetime.now

    def __contains__(self, item: object) -> bool:
        return any(one == item for one in self)

    def _head(self) -> tuple[int, bool, int]:
        """Return the last number, whether no item has a TTL, and when the last one expires."""
        head = self._entries.at(self._key, 0)
        if head is None:
            return 0, True, EARLIEST
        last, is_whole = value_of(head.value)
        return last, is_whole, head.end


class KeyedLists(KeyedCollections[KeyedList]):
    """A mapping from each key to its `KeyedList`, as returned by `State.lists`."""

    def __getitem__(self, key: Hashable) -> KeyedList:
        return KeyedList(self._entries, self._lifetime, key_text(key), self._type)
