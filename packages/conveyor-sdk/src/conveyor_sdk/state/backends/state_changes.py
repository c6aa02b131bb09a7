"""Sets of state changes, as they are applied to the table, the cache and SQLite's log."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from conveyor_sdk.destinations.sqlite.connection import HandlerConnection
from conveyor_sdk.state.backends.persistent_values import (
    FOREVER,
    GONE,
    Values,
    changes_from,
    text_of,
)
from conveyor_sdk.state.backends.state_table import (
    STATE,
    Changes,
    Entry,
    Place,
    Spot,
    write_changes,
)
from conveyor_sdk.values import json_text

_PUT_VALUES = (
    f"INSERT INTO {STATE} SELECT ?, ?, key, 0, {FOREVER}, value FROM json_each(?) WHERE true"  # noqa: S608
    " ON CONFLICT (stage, name, key, start) DO UPDATE SET value = excluded.value"
)
"""Writes all values in one statement, because each statement releases and reacquires the GIL."""


class EntryChanges(NamedTuple):
    """Changed entries of one state; see `write_changes`."""

    place: Place
    changes: Changes
    ends: Mapping[Spot, int | None]

    @property
    def entries(self) -> int:
        """The number of changed entries."""
        return len(self.changes)

    def write(self, connection: HandlerConnection) -> None:
        """Write the changes to the table."""
        write_changes(connection.executemany, self.place, self.changes, self.ends)

    def columns(self) -> list[object]:
        """Return the log form: the keys and starts of deleted entries, then the others' columns."""
        there = [entry for entry in self.changes.values() if entry is not None]
        gone = [spot for spot, entry in self.changes.items() if entry is None]
        return [*self.place, gone, *zip(*there, strict=True)]


class ValueChanges(NamedTuple):
    """Changed persistent values of one state."""

    place: Place
    values: Values

    @property
    def entries(self) -> int:
        """The number of changed values."""
        return len(self.values)

    def write(self, connection: HandlerConnection) -> None:
        """Write the changes to the table."""
        gone = {key: value for key, value in self.values.items() if value == GONE}
        if gone:
            write_changes(connection.executemany, self.place, changes_from(gone), {})
        there = dict([text_of(*one) for one in self.values.items() if one[1] != GONE])
        connection.execute(_PUT_VALUES, (*self.place, json_text.dumps(there).decode()))

    def columns(self) -> list[object]:
        """Return the log form: the keys and the values."""
        return [*self.place, list(self.values), list(self.values.values())]


StateChanges = EntryChanges | ValueChanges


def changes_of(stage: str, name: str, *columns: Any) -> StateChanges:
    """Rebuild changes from the log form that `columns` returns."""
    if len(columns) == 2:
        keys, values = (
            [tuple(one) if type(one) is list else one for one in some] for some in columns
        )
        return ValueChanges((stage, name), dict(zip(keys, values, strict=True)))
    gone, *fields = columns
    entries = [Entry(*entry) for entry in zip(*fields, strict=True)]
    changes = {**dict.fromkeys(map(tuple, gone)), **{entry[:2]: entry for entry in entries}}
    return EntryChanges((stage, name), changes, {})


def latest(changes: Sequence[StateChanges]) -> list[StateChanges]:
    """Merge a sequence of changes, so that each entry is written only once."""
    found: dict[Place, StateChanges] = {}
    for one in changes:
        before = found.get(one.place, one)
        if isinstance(before, ValueChanges) and isinstance(one, ValueChanges):
            found[one.place] = ValueChanges(one.place, {**before.values, **one.values})
        else:
            entries = {**_entries(before), **_entries(one)}
            found[one.place] = EntryChanges(one.place, entries, {})
    return list(found.values())


def _entries(changes: StateChanges) -> Changes:
    return changes.changes if isinstance(changes, EntryChanges) else changes_from(changes.values)
