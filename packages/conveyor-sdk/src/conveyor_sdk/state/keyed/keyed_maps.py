"""Keyed maps, in which a field is read and set without touching the others.

Each field is an entry of the key, with a hash of the field as its `start`. The table's index can
thus find one field or all fields of a key, independently of the database's collation. The entry's
value is a list of (field, value) pairs, which has more than one only after a hash collision.
"""

from __future__ import annotations

from collections.abc import Hashable, ItemsView, Iterator, MutableMapping, ValuesView
from hashlib import blake2b
from operator import itemgetter
from typing import Any

from conveyor_sdk.state.backends.persistent_values import FOREVER
from conveyor_sdk.state.backends.state_table import Entry
from conveyor_sdk.state.backends.state_text import (
    key_of,
    key_text,
    literal_text,
    value_of,
    value_text,
)
from conveyor_sdk.state.entries import Entries
from conveyor_sdk.state.keyed.keyed_collections import KeyedCollections, drop_all
from conveyor_sdk.state.keyed.keyed_values import AllItems, AllValues
from conveyor_sdk.state.lifetime import Lifetime
from conveyor_sdk.state.value_types import UNTYPED, ValueType

HASH_BYTES = 6
"""Small enough that every JSON parser reads the hash exactly."""


class KeyedMap(MutableMapping[Any, Any]):
    """The dictionary of one key. Fields and values must have a JSON form.

    Iterating or calling `len` reads the whole dictionary. Values are returned as copies.
    """

    def __init__(
        self, entries: Entries, lifetime: Lifetime, key: str, value_type: ValueType = UNTYPED
    ) -> None:
        self._type = value_type
        self._entries = entries
        self._lifetime = lifetime
        self._key = key

    def __getitem__(self, field: Hashable) -> Any:
        text = self._field_text(field)
        pairs = self._pairs(self._entries.at(self._key, _hash(text)))
        if text not in pairs:
            raise KeyError(field)
        return self._type.read(pairs[text], self._key)

    def __setitem__(self, field: Hashable, value: object) -> None:
        text, stored = self._field_text(field), self._type.text(value)
        start = _hash(text)
        known = self._entries.at(self._key, start)
        before = self._pairs(known)
        pairs = {} if before.keys() <= {text} else _texts(before, without=text)
        pairs[text] = stored
        end = self._lifetime.end()
        if known is not None and len(pairs) > 1:  # A colliding field must not expire early.
            end = max(end, known.end)
        self._entries.put(Entry(self._key, start, end, _text(pairs)))

    def __delitem__(self, field: Hashable) -> None:
        text = self._field_text(field)
        known = self._entries.at(self._key, _hash(text))
        pairs = self._pairs(known)
        if known is None or text not in pairs:
            raise KeyError(field)
        if others := _texts(pairs, without=text):
            self._entries.put(known._replace(value=_text(others)))
        else:
            self._entries.drop(known)

    def clear(self) -> None:
        """Delete all fields."""
        drop_all(self._entries, self._key)

    def items(self) -> ItemsView[Any, Any]:
        """Return a view of the fields and values. Iterating reads them in one query."""
        return AllItems(self)

    def values(self) -> ValuesView[Any]:
        """Return a view of the values. Iterating reads them in one query."""
        return AllValues(self)

    def all_items(self) -> Iterator[tuple[Any, Any]]:
        """Yield the fields and values, sorted by the fields' JSON text."""
        found = [pair for entry in self._all() for pair in self._pairs(entry).items()]
        for text, value in sorted(found, key=itemgetter(0)):
            yield key_of(text), self._type.read(value, self._key)

    def __iter__(self) -> Iterator[Any]:
        return map(key_of, sorted([text for entry in self._all() for text in self._pairs(entry)]))

    def __contains__(self, field: object) -> bool:
        return self._has(self._field_text(field))

    def __len__(self) -> int:
        return sum([len(value_of(entry.value)) for entry in self._all()])

    def __bool__(self) -> bool:
        return bool(self._all(most=1))

    def _field_text(self, field: Hashable) -> str:
        """Return the text of a field; one that release 0.2.0 stored keeps its spelling."""
        text = key_text(field)
        if type(text) is str:
            return text
        return literal if self._has(literal := literal_text(text)) else str(text)

    def _has(self, text: str) -> bool:
        return text in self._pairs(self._entries.at(self._key, _hash(text)))

    def _all(self, most: int = FOREVER) -> list[Entry]:
        return self._entries.of_key(self._key, 0, FOREVER, self._lifetime.now, most)

    def _pairs(self, entry: Entry | None) -> dict[str, Any]:
        """Return the parsed JSON values in an entry, by the texts of their fields."""
        if entry is None or entry.end <= self._lifetime.now:
            return {}
        return {literal_text(key_text(field)): value for field, value in value_of(entry.value)}


class KeyedMaps(KeyedCollections[KeyedMap]):
    """A mapping from each key to its `KeyedMap`, as returned by `State.maps`."""

    def __getitem__(self, key: Hashable) -> KeyedMap:
        return KeyedMap(self._entries, self._lifetime, key_text(key), self._type)


def _hash(text: str) -> int:
    return int.from_bytes(blake2b(text.encode(), digest_size=HASH_BYTES).digest())


def _texts(pairs: dict[str, Any], *, without: str) -> dict[str, str]:
    return {text: value_text(value) for text, value in pairs.items() if text != without}


def _text(pairs: dict[str, str]) -> str:
    return f"[{','.join([f'[{text},{value}]' for text, value in pairs.items()])}]"
