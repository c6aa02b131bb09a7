"""A process's cache of the table `conveyor_state`, filled by its own transactions.

The calls of a stage often change the same entries. Those entries need not be read again, provided
that no other process can have written since. A committed change may also be missing from the table
if it is stored in the log (`state_log.py`); such an entry is called *late*.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from conveyor_sdk.state.backends.persistent_values import (
    FOREVER,
    Key,
    Value,
    Values,
    changes_from,
    values_from,
)
from conveyor_sdk.state.backends.state_changes import EntryChanges, StateChanges, ValueChanges
from conveyor_sdk.state.backends.state_commits import Changed
from conveyor_sdk.state.backends.state_table import Changes, Entry, Place, Spot
from conveyor_sdk.state.backends.state_text import key_of

ENTRIES_MAX = 50_000
CHARACTERS_MAX = 20_000_000
"""The cache's limits, about 40 MB in total. When either is exceeded, the cache is cleared."""
VALUES_PER_ENTRY = 4
"""The number of items in `KnownState.values` that use as much memory as one entry."""


class Read(NamedTuple):
    """The entries that a transaction read from one state; see `KnownState`."""

    place: Place
    entries: Changes
    taken_until: int | None
    is_dated: bool


class KnownState:
    """The cache of one named state.

    Attributes:
        values: The cached values, if all are persistent (`persistent_values.py`). If None,
            `entries` is used instead.
        late_values: The keys in `values` that are not up to date in the table.
        entries: The cached entries. None marks an entry that is known not to exist.
        late: The entries that are not up to date in the table, each with its end time there, or
            None if that is absent or unknown.
        taken_until: A time until which no entry ends, or None if unknown.
        is_dated: Whether no entry is waiting for a watermark to determine its end.
    """

    __slots__ = ("entries", "is_dated", "late", "late_values", "taken_until", "values")

    def __init__(self) -> None:
        self.values: dict[Key, Value] | None = None
        self.late_values: set[Key] = set()
        self.entries: dict[Spot, Entry | None] = {}
        self.late: dict[Spot, int | None] = {}
        self.taken_until: int | None = None
        self.is_dated = False

    def use_entries(self) -> None:
        """Convert the cache from `values` to `entries`."""
        if self.values is None:
            return
        self.entries = changes_from(self.values)
        late = changes_from({key: self.values[key] for key in self.late_values})
        self.late = dict.fromkeys(late, FOREVER)
        self.values = None
        self.late_values.clear()

    def change(self, changes: Changes, *, late: bool) -> None:
        """Apply committed changes. `late` means that the table does not have them yet."""
        if self.values is not None:
            if (values := values_from(changes)) is not None:
                self.change_values(values, late=late)
                return
            self.use_entries()
        entries = self.entries
        if late:
            for spot in changes.keys() - self.late.keys():
                before = entries.get(spot)
                self.late[spot] = None if before is None else before.end
        entries.update(changes)
        if not late:
            for spot in changes:
                if changes[spot] is None:
                    del entries[spot]

    def change_values(self, values: Values, *, late: bool) -> None:
        """Like `change`, for persistent values."""
        if self.values is None:
            self.change(changes_from(values), late=late)
            return
        self.values.update(values)
        if late:
            self.late_values.update(values)

    def written(self) -> None:
        """Record that the table is up to date."""
        self.late_values.clear()
        for spot in self.late:
            if self.entries[spot] is None:
                del self.entries[spot]
        self.late.clear()

    def unwritten(self, place: Place) -> StateChanges:
        """Return the changes that the table does not have yet."""
        if self.values is None:
            return EntryChanges(place, {spot: self.entries[spot] for spot in self.late}, self.late)
        return ValueChanges(place, {key: self.values[key] for key in self.late_values})


class StateCache:
    """The cache of all states, as of the last committed transaction."""

    def __init__(self) -> None:
        self._known: dict[Place, KnownState] = {}
        self._characters = 0

    def of(self, place: Place) -> KnownState:
        """Return the cache of one named state."""
        known = self._known.get(place)
        if known is None:
            known = self._known[place] = KnownState()
        return known

    @property
    def is_full(self) -> bool:
        """Whether the cache has exceeded its limits and must be cleared."""
        values = sum([len(known.values or ()) for known in self._known.values()])
        count = sum([len(known.entries) for known in self._known.values()])
        count += values // VALUES_PER_ENTRY
        return count > ENTRIES_MAX or self._characters > CHARACTERS_MAX

    @property
    def late_entries(self) -> int:
        """The number of entries that are not up to date in the table."""
        return sum([len(known.late) + len(known.late_values) for known in self._known.values()])

    @property
    def late(self) -> Sequence[StateChanges]:
        """The changes that the table does not have yet."""
        found = self._known.items()
        return [one.unwritten(place) for place, one in found if one.late or one.late_values]

    def know(self, read: Read) -> None:
        """Cache what a committed transaction has read."""
        known = self.of(read.place)
        known.change(read.entries, late=False)
        known.taken_until, known.is_dated = read.taken_until, read.is_dated
        self._characters += sum([len(one.value) for one in read.entries.values() if one])

    def take_over(self, changes: StateChanges, *, late: bool) -> None:
        """Cache what a committed transaction has changed."""
        known = self.of(changes.place)
        # Replaced values are not subtracted, so the cache is cleared slightly early.
        if isinstance(changes, ValueChanges):
            known.change_values(changes.values, late=late)
            values = changes.values.values()
            if not {int}.issuperset(map(type, values)):
                self._characters += sum([len(str(one)) for one in values if type(one) is not int])
        else:
            known.change(changes.changes, late=late)
            self._characters += sum([len(one.value) for one in changes.changes.values() if one])

    def forget(self, stage: str, changed: Changed) -> None:
        """Invalidate the entries that another process has changed. No entry may be late."""
        place, earliest = (stage, changed.name), changed.earliest
        known = self._known.get(place)
        if known is None:
            return
        if known.values is None:
            for spot in known.entries.keys() & zip(changed.keys, changed.starts, strict=True):
                del known.entries[spot]
        elif earliest in (None, FOREVER):
            for form in known.values.keys() & forms_of(changed.keys):
                del known.values[form]
        else:
            del self._known[place]
        if earliest is not None and known.taken_until is not None:
            known.taken_until = min(known.taken_until, earliest - 1)
        if known.is_dated:
            known.is_dated = not any(FOREVER // 2 < (end or 0) < FOREVER for end in changed.ends)

    def count(self, characters: int) -> None:
        """Add the size of keys and values that were read into `KnownState.values`."""
        self._characters += characters

    def written(self) -> None:
        """Record that the table is up to date."""
        for known in self._known.values():
            known.written()

    def clear(self) -> None:
        """Empty the cache."""
        self._known.clear()
        self._characters = 0


def forms_of(keys: Sequence[str]) -> list[Key]:
    """Convert stored keys to the form that `KnownState.values` uses."""
    return [
        (key[1:-1] if "\\" not in key else key_of(key))
        if key[0] == '"'
        else (int(key) if key.removeprefix("-").isdecimal() else (key,))
        for key in keys
    ]
