"""What a process knows of the table `conveyor_state` from its own transactions.

Calls of one stage often change the same entries. What the last transaction has left them with need
not be read again, if nobody else can have written since. Nor need the table have it yet, if it is
written down elsewhere (`state_log`): then it is *late*.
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
"""Of what was read or taken over. Beyond either all are forgotten: some 40 MB at most."""
VALUES_PER_ENTRY = 4
"""So many of `KnownState.values` take the memory of one entry."""


class Read(NamedTuple):
    """What was read of a state; see `KnownState`."""

    place: Place
    entries: Changes
    taken_until: int | None
    is_dated: bool


class KnownState:
    """What is known of one state.

    Attributes:
        values: What is known, if all of it lasts until it is deleted (`lasting_values`). None: then
            it is in `entries`.
        late_values: Keys of those that the table has otherwise.
        entries: Those that are known; None: there is none.
        late: Which of them the table has otherwise, with the end that they have there; None: it has
            none, or that is not known.
        taken_until: No entry ends until then; None: nobody knows.
        is_dated: None waits for a watermark to get its end.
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
        """Have all of it in `entries`."""
        if self.values is None:
            return
        self.entries = changes_from(self.values)
        late = changes_from({key: self.values[key] for key in self.late_values})
        self.late = dict.fromkeys(late, FOREVER)
        self.values = None
        self.late_values.clear()

    def change(self, changes: Changes, *, late: bool) -> None:
        """Know what a transaction has left, in the table or not."""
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
        """Do the same with values that last."""
        if self.values is None:
            self.change(changes_from(values), late=late)
            return
        self.values.update(values)
        if late:
            self.late_values.update(values)

    def written(self) -> None:
        """Know that the table has all of it."""
        self.late_values.clear()
        for spot in self.late:
            if self.entries[spot] is None:
                del self.entries[spot]
        self.late.clear()

    def unwritten(self, place: Place) -> StateChanges:
        """Return what the table has otherwise."""
        if self.values is None:
            return EntryChanges(place, {spot: self.entries[spot] for spot in self.late}, self.late)
        return ValueChanges(place, {key: self.values[key] for key in self.late_values})


class RememberedState:
    """All states as the last committed transaction has left them."""

    def __init__(self) -> None:
        self._known: dict[Place, KnownState] = {}
        self._characters = 0

    def of(self, place: Place) -> KnownState:
        """Return what is known of one state."""
        known = self._known.get(place)
        if known is None:
            known = self._known[place] = KnownState()
        return known

    @property
    def is_full(self) -> bool:
        """Whether there is so much that it has to be forgotten."""
        values = sum([len(known.values or ()) for known in self._known.values()])
        count = sum([len(known.entries) for known in self._known.values()])
        count += values // VALUES_PER_ENTRY
        return count > ENTRIES_MAX or self._characters > CHARACTERS_MAX

    @property
    def late_entries(self) -> int:
        """How many entries the table has otherwise."""
        return sum([len(known.late) + len(known.late_values) for known in self._known.values()])

    @property
    def late(self) -> Sequence[StateChanges]:
        """What the table has otherwise."""
        found = self._known.items()
        return [one.unwritten(place) for place, one in found if one.late or one.late_values]

    def know(self, read: Read) -> None:
        """Know what a transaction has read that is committed."""
        known = self.of(read.place)
        known.change(read.entries, late=False)
        known.taken_until, known.is_dated = read.taken_until, read.is_dated
        self._characters += sum([len(one.value) for one in read.entries.values() if one])

    def take_over(self, changes: StateChanges, *, late: bool) -> None:
        """Know what a transaction has left that is committed."""
        known = self.of(changes.place)
        # Those of values that were replaced are still counted: all is forgotten a little early.
        if isinstance(changes, ValueChanges):
            known.change_values(changes.values, late=late)
            values = changes.values.values()
            if not {int}.issuperset(map(type, values)):
                self._characters += sum([len(str(one)) for one in values if type(one) is not int])
        else:
            known.change(changes.changes, late=late)
            self._characters += sum([len(one.value) for one in changes.changes.values() if one])

    def forget(self, stage: str, changed: Changed) -> None:
        """Know nothing of what another process has changed; nothing may be late."""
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
        """Count keys and values that were read and put into `KnownState.values`."""
        self._characters += characters

    def written(self) -> None:
        """Know that the table has everything."""
        for known in self._known.values():
            known.written()

    def clear(self) -> None:
        """Know nothing."""
        self._known.clear()
        self._characters = 0


def forms_of(keys: Sequence[str]) -> list[Key]:
    """Return keys of the table as `KnownState.values` has them."""
    return [
        (key[1:-1] if "\\" not in key else key_of(key))
        if key[0] == '"'
        else (int(key) if key.removeprefix("-").isdecimal() else (key,))
        for key in keys
    ]
