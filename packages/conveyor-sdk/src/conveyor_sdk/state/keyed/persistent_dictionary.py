"""A faster `KeyedValues` for values without a TTL, backed by the process's cache.

Handlers update counters with every record, so single-key operations take as few steps as possible,
and bulk operations avoid Python-level loops. See `backends/persistent_values.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from itertools import compress, count, repeat
from operator import add, is_not, itemgetter
from typing import Any

from conveyor_sdk.destinations.database import SqlTransaction
from conveyor_sdk.state.backends.persistent_values import GONE, Key, Value, form_of_text, value_form
from conveyor_sdk.state.backends.state_table import WITHIN, Place
from conveyor_sdk.state.backends.state_text import key_of, key_text, value_of
from conveyor_sdk.state.backends.transaction_states import TransactionStates
from conveyor_sdk.state.entries import read_many
from conveyor_sdk.state.keyed.keyed_values import KeyedValues
from conveyor_sdk.state.stored_keys import DIGEST, SHORT_KEY, is_direct
from conveyor_sdk.state.value_types import ValueType

_UNKNOWN: Any = object()
_COUNTED = frozenset({int, str})


class PersistentDictionary(KeyedValues):
    """A `KeyedValues` that works directly on cached persistent values."""

    def __init__(
        self,
        transaction: SqlTransaction,
        states: TransactionStates,
        place: Place,
        known: dict[Key, Value],
        *,
        value_type: ValueType,
        general: Callable[[], KeyedValues],
    ) -> None:
        """Wrap the cached values of one state.

        Args:
            transaction: The transaction to read in.
            states: Receives the changes.
            place: The state's stage and name.
            known: The result of `TransactionStates.values` for this state.
            value_type: The untyped value encoding.
            general: Switches to a general `KeyedValues` through `become`, and returns it. That one
                handles keys that are stored under another text (`stored_keys.py`).
        """
        self._transaction = transaction
        self._states = states
        self._place = place
        self._known = known
        self._text = value_type.text
        self._general = general
        self._changed: dict[Key, Value] = {}
        self._is_saved = True
        self._other: KeyedValues | None = None

    def become(self, other: KeyedValues) -> None:
        """Delegate to `other` from now on, for example because values now get a TTL."""
        self._other = other

    def save(self) -> None:
        """Pass the buffered changes to the transaction."""
        if not self._is_saved:
            self._states.change_values(self._place, self._changed)
            self._changed, self._is_saved = dict(self._changed), True

    def get(self, key: Any, default: Any = None) -> Any:
        """Return the value of a key."""
        if self._other is not None:
            return self._other.get(key, default)
        is_plain = type(key) is int or (type(key) is str and len(key) <= SHORT_KEY)
        form = key if is_plain else _form(key)
        if form is None:
            return self._general().get(key, default)
        value = self._changed.get(form, _UNKNOWN)
        if value is _UNKNOWN:
            value = self._known.get(form, _UNKNOWN)
            if value is _UNKNOWN:
                self._read([form])
                value = self._known[form]
        if type(value) is tuple:
            return value_of(value[0]) if value else default
        return value

    def __getitem__(self, key: Hashable) -> Any:
        value = self.get(key, _UNKNOWN)
        if value is _UNKNOWN:
            raise KeyError(key)
        return value

    def __setitem__(self, key: Hashable, value: object) -> None:
        if self._other is not None:
            self._other[key] = value
            return
        form = key if type(key) is int else _form(key)
        if form is None:
            self._general()[key] = value
            return
        self._changed[form] = value if type(value) is int else value_form(value, self._text)
        self._is_saved = False

    def __delitem__(self, key: Hashable) -> None:
        if self._other is not None:
            del self._other[key]
            return
        if (form := _form(key)) is None:
            del self._general()[key]
            return
        if key not in self:
            raise KeyError(key)
        self._changed[form] = GONE
        self._is_saved = False

    def add(self, numbers: Mapping[Any, int | float]) -> None:
        """Add numbers to the values of their keys; see `KeyedValues.add`."""
        if self._other is not None:
            self._other.add(numbers)
            return
        are_counts = {int}.issuperset(map(type, numbers.values()))
        if are_counts and _COUNTED.issuperset(map(type, numbers)):
            before = self._remembered(numbers)
            try:
                sums = list(map(add, before, numbers.values()))
            except TypeError:
                if any(type(key) is str and len(key) > SHORT_KEY for key in numbers):
                    self._general().add(numbers)
                    return
                sums = self._sums(list(numbers), before, list(numbers.values()))
            self._changed.update(zip(numbers, sums, strict=True))
            self._is_saved = False
            return
        for key, number in numbers.items():
            self[key] = self.get(key, 0) + number

    def _remembered(self, forms: Iterable[Key]) -> list[Any]:
        """Return the cached values of many keys, with `_UNKNOWN` for the others."""
        found = map(self._known.get, forms, repeat(_UNKNOWN))
        return list(map(self._changed.get, forms, found) if self._changed else found)

    def _sums(self, forms: Sequence[Key], before: list[Any], numbers: list[float]) -> list[Any]:
        """Return the sums when some cached values are missing or are not integers.

        Raises:
            TypeError: A stored value is not a number.
        """
        others = list(compress(count(), map(is_not, map(type, before), repeat(int))))
        self._read([forms[place] for place in others if before[place] is _UNKNOWN])
        for place in others:
            before[place] = self.get(forms[place], 0)
        return list(map(add, before, numbers))

    def _read(self, forms: Sequence[Key]) -> None:
        """Read values from the table into the cache, including their absence."""
        texts = {one[0] if type(one) is tuple else key_text(one): one for one in forms}
        found = read_many(self._transaction, self._place, list(texts))
        self._known.update(dict.fromkeys(forms, GONE))
        self._known.update(
            {texts[text]: value_form(value_of(value)) for text, _, _, value in found}
        )
        self._states.count_read(sum(map(len, texts)) + sum([len(entry[3]) for entry in found]))

    def _present(self) -> list[tuple[str, Any, Any]]:
        """Return the key text, key and value of all entries, sorted by key text.

        The cache has every change that the table lacks, so nothing needs to be written first.
        """
        latest = {**self._known, **self._changed}
        texts = {form[0] if type(form) is tuple else key_text(form): form for form in latest}
        stored = self._transaction.read_state(f"SELECT key, value {WITHIN}", self._place)
        if any(text.startswith(DIGEST) for text in [*texts, *[text for text, _ in stored]]):
            return [("", key, value) for key, value in self._general().all_items()]
        found = [
            (text, key_of(text), value_of(value)) for text, value in stored if text not in texts
        ]
        for text, form in texts.items():
            value = latest[form]
            if type(value) is not tuple:
                found.append((text, key_of(text) if type(form) is tuple else form, value))
            elif value:
                found.append((text, key_of(text), value_of(value[0])))
        return sorted(found, key=itemgetter(0))

    def __iter__(self) -> Iterator[Any]:
        if self._other is not None:
            return iter(self._other)
        return (key for _, key, _ in self._present())

    def all_items(self) -> Iterator[tuple[Any, Any]]:
        """Yield the keys and values, from a snapshot taken when iteration starts."""
        if self._other is not None:
            yield from self._other.all_items()
            return
        for _, key, value in self._present():
            yield key, value

    def __len__(self) -> int:
        return len(self._other) if self._other is not None else len(self._present())


def _form(key: Hashable) -> Key | None:
    """Return a key's cached form, or None if the table may store it under another text.

    Raises:
        TypeError: The key's type has no JSON form.
        ValueError: The key's value has no JSON form.
    """
    if type(key) is str and len(key) <= SHORT_KEY and key.isprintable():  # no lone surrogate
        return key
    text = key_text(key)
    return form_of_text(text) if is_direct(text) else None
