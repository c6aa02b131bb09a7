"""The base class of keyed lists and maps, which store several entries per key."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Hashable, Iterator, Mapping
from typing import Any, TypeVar

from conveyor_sdk.state.backends.persistent_values import FOREVER
from conveyor_sdk.state.backends.state_text import key_of, key_text
from conveyor_sdk.state.entries import Entries
from conveyor_sdk.state.lifetime import EARLIEST, Lifetime
from conveyor_sdk.state.value_types import UNTYPED, ValueType

C = TypeVar("C", bound=Collection[Any])


class KeyedCollections(Mapping[Any, C], ABC):
    """Maps every key to a collection that starts empty. Only non-empty keys are `in` it."""

    def __init__(
        self, entries: Entries, lifetime: Lifetime, value_type: ValueType = UNTYPED
    ) -> None:
        self._type = value_type
        self._entries = entries
        self._lifetime = lifetime

    @abstractmethod
    def __getitem__(self, key: Hashable) -> C:
        """Return the collection of a key. Changes to it are stored.

        Raises:
            TypeError: The key's type has no JSON form.
            ValueError: The key's value has no JSON form.
        """

    def __delitem__(self, key: Hashable) -> None:
        """Delete all items of a key, if it has any."""
        drop_all(self._entries, key_text(key))

    def __contains__(self, key: object) -> bool:
        return bool(self[key])

    def __iter__(self) -> Iterator[Any]:
        return map(key_of, self._entries.keys(self._lifetime.now))

    def __len__(self) -> int:
        return len(self._entries.keys(self._lifetime.now))


def drop_all(entries: Entries, key: str) -> None:
    """Delete all entries of an encoded key."""
    for entry in entries.of_key(key, EARLIEST, FOREVER, EARLIEST):
        entries.drop(entry)
