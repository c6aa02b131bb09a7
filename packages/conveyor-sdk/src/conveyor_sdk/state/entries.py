"""Buffered access to one state's entries in the table `conveyor_state`.

Use it inside a transaction that has locked the stage's state. The records of a call often change
the same few entries, so each entry is read once, and `save` writes only its final value.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from conveyor_sdk.destinations.database import SqlTransaction
from conveyor_sdk.state.backends.persistent_values import FOREVER
from conveyor_sdk.state.backends.state_cache import KnownState, Read
from conveyor_sdk.state.backends.state_table import (
    FIRST_END,
    STATE,
    WITHIN,
    Changes,
    Entry,
    Place,
    Spot,
    write_changes,
)

_READ_AT_ONCE = 512
"""The maximum number of keys in one query."""
FORGOTTEN_AT_LEAST = 100
"""Each call that uses a TTL deletes up to this many expired entries, plus as many as it wrote."""
_OUTLASTS = "coalesce(until, 0) > ?"
"""`coalesce` keeps the planner from using the index on `until`, which would scan all keys."""
_BEGINNING = f"SELECT key, start, until, value {WITHIN} AND key = ? AND start BETWEEN ? AND ?"
_OF_KEY = f"{WITHIN} AND key = ? AND start BETWEEN ? AND ? AND {_OUTLASTS}"


class Entries:
    """The entries of one named state.

    Args:
        transaction: The transaction in which they are read and changed.
        stage: The stage's name, qualified by its pipeline.
        name: The state's name.
    """

    def __init__(self, transaction: SqlTransaction, stage: str, name: str) -> None:
        self._transaction = transaction
        self._place = stage, name
        self._known: dict[Spot, Entry | None] = {}
        """The entries that were read or changed. None marks an entry that does not exist."""
        self._unsaved: set[Spot] = set()
        self._ends: dict[Spot, int | None] = {}
        """The stored end times of entries that have not been saved since they were read."""
        self._read: dict[Spot, Entry | None] = {}
        """The entries read from the table, to be added to the cache."""
        self._states = transaction.states_of(self._place)
        remembered = KnownState() if self._states is None else self._states.of(self._place)
        self._remembered: Changes = remembered.entries
        self._taken_until = remembered.taken_until
        self._is_dated = remembered.is_dated
        self._expired_until: int | None = None
        self._saved = 0
        """The number of entries saved since expired entries were last deleted."""

    def at(self, key: str, start: int) -> Entry | None:
        """Return the entry with this key and start time."""
        spot = key, start
        if spot in self._known:
            return self._known[spot]
        if spot not in self._remembered:
            found = self._transaction.read_state(_BEGINNING, (*self._place, key, start, start))
            if not found:  # This is the common case for a window's first record.
                self._known[spot] = None
                return None
            self._learn([spot], found)
            return self._known[spot]
        entry = self._known[spot] = self._remembered[spot]
        self._ends[spot] = None if entry is None else entry.end
        return entry

    def beginning(self, key: str, starts: Sequence[int]) -> list[Entry | None]:
        """Return a key's entry for each of the ascending start times."""
        spots, known = [(key, start) for start in starts], self._known
        if unknown := self._unknown(spots):
            asked = (*self._place, key, starts[0], starts[-1])
            self._learn(unknown, self._transaction.read_state(_BEGINNING, asked))
        return [known[spot] for spot in spots]

    def of_each(self, keys: Sequence[str]) -> list[Entry | None]:
        """Return the entry with start time 0 for each key, reading uncached ones in bulk."""
        known = self._known
        spots = [(key, 0) for key in keys]
        unknown = self._unknown(spots)
        self._learn(unknown, read_many(self._transaction, self._place, [key for key, _ in unknown]))
        return [known[spot] for spot in spots]

    def _unknown(self, spots: Sequence[Spot]) -> list[Spot]:
        """Return the spots that must be read from the table."""
        known, remembered = self._known, self._remembered
        unknown = [spot for spot in spots if spot not in known]
        if not (unknown and remembered):
            return unknown
        found = {spot: remembered[spot] for spot in unknown if spot in remembered}
        known.update(found)
        self._ends.update({spot: entry and entry.end for spot, entry in found.items()})
        return [spot for spot in unknown if spot not in found]

    def _learn(self, unknown: Sequence[Spot], found: Sequence[Sequence[Any]]) -> None:
        """Store a query's result for the spots `unknown`, ignoring any other rows."""
        known, asked = self._known, set(unknown)
        known.update(dict.fromkeys(unknown))
        for entry in map(Entry._make, found):
            spot = entry[:2]
            if spot in asked:
                known[spot] = self._read[spot] = entry
                self._ends[spot] = entry.end

    def overlapping(self, key: str, start: int, end: int) -> list[Entry]:
        """Return a key's entries that overlap an interval, in order."""
        self.save()
        found = self._transaction.execute(
            f"SELECT start, until, value {WITHIN}"
            f" AND key = ? AND start < ? AND {_OUTLASTS} ORDER BY start",
            (*self._place, key, end, start),
        )
        return [Entry(key, *row) for row in found]

    def of_key(
        self, key: str, first: int, last: int, moment: int, most: int = FOREVER
    ) -> list[Entry]:
        """Return a key's entries that start from `first` to `last` and end after `moment`."""
        self.save()
        found = self._transaction.execute(
            f"SELECT start, until, value {_OF_KEY} ORDER BY start LIMIT ?",
            (*self._place, key, first, last, moment, most),
        )
        return [Entry(key, *row) for row in found]

    def count(self, key: str, first: int, last: int, moment: int) -> int:
        """Return how many `of_key` would return."""
        self.save()
        asked = (*self._place, key, first, last, moment)
        ((found,),) = self._transaction.execute(f"SELECT count(*) {_OF_KEY}", asked)
        return int(found)

    def put(self, entry: Entry) -> None:
        """Insert an entry, or replace the one with the same key and start."""
        spot = entry.key, entry.start
        self._known[spot] = entry
        self._unsaved.add(spot)
        if self._taken_until is not None and entry.end <= self._taken_until:
            self._taken_until = entry.end - 1

    def put_all(self, entries: Sequence[Entry]) -> None:
        """Like `put`, for several entries with the same end time."""
        spots = [entry[:2] for entry in entries]
        self._known.update(zip(spots, entries, strict=True))
        self._unsaved.update(spots)
        if entries:
            self._lasts_until(entries[0].end)

    def _lasts_until(self, end: int) -> None:
        if self._taken_until is not None and end <= self._taken_until:
            self._taken_until = end - 1

    def drop(self, entry: Entry) -> None:
        """Remove an entry."""
        spot = entry.key, entry.start
        self._known[spot] = None
        self._unsaved.add(spot)

    def save(self) -> None:
        """Pass the buffered changes to the transaction."""
        if self._unsaved:
            known = self._known
            changes = {spot: known[spot] for spot in self._unsaved}
            self._change(changes, self._ends)
            self._saved += len(changes)
            self._unsaved, self._ends = set(), {}
        if self._states is not None:
            self._states.know(Read(self._place, self._read, self._taken_until, self._is_dated))
            self._read = {}

    def expire(self, moment: int) -> None:
        """Make `leave` delete the entries that have expired at `moment`."""
        self._expired_until = moment

    def leave(self) -> None:
        """Save, and delete more expired entries than were written, so that they cannot pile up."""
        if self._expired_until is not None:
            most = FORGOTTEN_AT_LEAST + self._saved + len(self._unsaved)
            self.take_ended(self._expired_until, most, FOREVER)
            self._saved = 0
        self.save()

    def _change(self, changes: Changes, ends: Mapping[Spot, int | None]) -> None:
        if self._states is None:
            write_changes(self._transaction.execute_each, self._place, changes, ends)
        else:
            self._states.change(self._place, changes, ends)

    def has_taken(self, moment: int) -> bool:
        """Return whether `take_ended` has returned every entry that has ended at `moment`."""
        return self._taken_until is not None and moment <= self._taken_until

    def take_ended(
        self, moment: int, most: int, characters: int, *, together: bool = False
    ) -> list[Entry]:
        """Remove and return the entries that have ended at `moment`, earliest first.

        Args:
            moment: The current event time.
            most: The maximum number of entries.
            characters: The maximum total size of their values. At least one entry is returned.
            together: Never split entries with the same end time, even if that exceeds the limits.
        """
        if self.has_taken(moment):
            return []
        self.save()
        found = self._ended("until <= ?", moment, "LIMIT ?", most)
        taken: list[Entry] = []
        for entry in found:
            characters -= len(entry.value)
            if taken and characters < 0:
                break
            taken.append(entry)
        is_all = len(taken) == len(found) < most
        if together and taken and not is_all:
            last = taken[-1].end
            taken = [entry for entry in taken if entry.end < last]
            taken += self._ended("until = ?", last)
        self._delete(taken)
        if is_all:
            self._taken_until = self._quiet_until(moment)
        return taken

    def _quiet_until(self, moment: int) -> int:
        """Return the time until which no entry ends, given that none ends by `moment`."""
        if self._states is None:
            return moment
        ((earliest,),) = self._transaction.execute(f"SELECT ({FIRST_END})", self._place)
        return FOREVER if earliest is None else max(moment, earliest - 1)

    def date(self, undated: int, moment: int) -> None:
        """Set the end time of the entries that were written before a watermark was known.

        Such an entry ends at `undated` minus its TTL. It now ends at `moment` plus its TTL.
        `moment` is constant during a call.
        """
        if self._is_dated:
            return
        self.save()
        self._is_dated = True
        those = "WHERE stage = ? AND name = ? AND until > ? AND until < ?"
        values = (*self._place, undated // 2, undated)
        if not self._transaction.execute(f"SELECT 1 FROM {STATE} {those} LIMIT 1", values):  # noqa: S608
            return
        self._transaction.execute(
            f"UPDATE {STATE} SET until = ? - until + ? {those}",  # noqa: S608
            (undated, moment, *values),
        )
        self._known.clear()
        self._ends.clear()
        self._remembered, self._taken_until = {}, None

    def await_date(self) -> None:
        """Make the next `date` check again, because entries may be written without an end."""
        self._is_dated = False

    def keys(self, moment: int) -> Sequence[str]:
        """Return the sorted keys of the entries that end after `moment`."""
        self.save()
        found = self._transaction.execute(
            f"SELECT DISTINCT key {WITHIN} AND until > ? ORDER BY key", (*self._place, moment)
        )
        return [key for (key,) in found]

    def lasting(self, moment: int) -> list[Entry]:
        """Return the entries that end after `moment`, sorted by key."""
        self.save()
        found = self._transaction.execute(
            f"SELECT key, start, until, value {WITHIN} AND until > ? ORDER BY key",
            (*self._place, moment),
        )
        return list(map(Entry._make, found))

    def _ended(self, condition: str, moment: int, limit: str = "", *most: int) -> list[Entry]:
        found = self._transaction.execute(
            f"SELECT key, start, until, value {WITHIN}"
            f" AND {condition} ORDER BY until, key, start {limit}",
            (*self._place, moment, *most),
        )
        return [Entry(*row) for row in found]

    def _delete(self, entries: Sequence[Entry]) -> None:
        gone: Changes = dict.fromkeys([entry[:2] for entry in entries])
        if gone:
            self._known.update(gone)
            self._change(gone, {})


def read_many(
    transaction: SqlTransaction, place: Place, keys: Sequence[str]
) -> Sequence[Sequence[Any]]:
    """Read the rows with start time 0 for the given keys."""
    found: list[Sequence[Any]] = []
    for first in range(0, len(keys), _READ_AT_ONCE):
        asked = list(keys[first : first + _READ_AT_ONCE])
        # Pad to a power of two, so that the database prepares only a few distinct queries.
        asked += asked[-1:] * ((1 << (len(asked) - 1).bit_length()) - len(asked))
        found += transaction.read_state(
            f"SELECT key, start, until, value {WITHIN}"
            f" AND start = 0 AND key IN ({', '.join('?' * len(asked))})",
            (*place, *asked),
        )
    return found
