"""A transaction's view of state, through the process's cache.

Changes are written to the table immediately, unless a subclass defers them (`state_log.py`). When
the transaction commits, its reads and changes are added to the cache.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

from conveyor_sdk.state.backends.persistent_values import Key, Value, Values
from conveyor_sdk.state.backends.state_cache import KnownState, Read, StateCache
from conveyor_sdk.state.backends.state_changes import EntryChanges, StateChanges, ValueChanges
from conveyor_sdk.state.backends.state_table import STATE, Changes, Place, Spot


class TransactionStates(ABC):
    """Base class for a transaction's cached access to state.

    Args:
        remembered: The cache as of the start of the transaction.
    """

    def __init__(self, remembered: StateCache) -> None:
        self._remembered = remembered
        self._changes: list[StateChanges] = []
        """This transaction's changes, in order."""
        self._reads: list[Read] = []
        self._in_table = True
        """Whether the table is up to date and receives further changes immediately."""
        self._forgets = False

    @abstractmethod
    def _write(self, changes: Sequence[StateChanges]) -> None:
        """Write changes into the table."""

    @abstractmethod
    def _has_ends(self, place: Place) -> bool:
        """Return whether the table has entries of this state that are not persistent values."""

    def of(self, place: Place) -> KnownState:
        """Return the cached entries of a state."""
        if self._changes or self._forgets:
            self.settle()  # The cache lacks this transaction's changes, so use the table.
            return KnownState()
        known = self._remembered.of(place)
        known.use_entries()
        return known

    def values(self, place: Place) -> dict[Key, Value] | None:
        """Return a state's cached values, or None unless all its entries are persistent.

        The caller adds values that it reads from the table to this dictionary.
        """
        if self._changes or self._forgets:
            return None
        return self._remembered_values(place)

    def _remembered_values(self, place: Place) -> dict[Key, Value] | None:
        known = self._remembered.of(place)
        if known.values is None and not known.entries and not self._has_ends(place):
            known.values = {}
        return known.values

    def count_read(self, characters: int) -> None:
        """Count the size of what was added to `values` towards the cache's limit."""
        self._remembered.count(characters)

    def know(self, read: Read) -> None:
        """Cache what was read, if this transaction commits."""
        self._reads.append(read)

    def change(self, place: Place, changes: Changes, ends: Mapping[Spot, int | None]) -> None:
        """Change a state; see `write_changes`."""
        self._add(EntryChanges(place, changes, ends))

    def change_values(self, place: Place, values: Values) -> None:
        """Change a state for which `values` returned a dictionary."""
        self._add(ValueChanges(place, values))

    def _add(self, changes: StateChanges) -> None:
        if not changes.entries:
            return
        self._changes.append(changes)
        if self._in_table:
            self._write([changes])

    def settle(self) -> None:  # noqa: B027 - the table is already up to date
        """Keep the table up to date for the rest of the transaction."""

    def prepare(self, statement: str) -> None:
        """Bring the table up to date for a statement that bypasses the cache."""
        if f"{STATE} " in statement:  # The space excludes tables whose names only start the same.
            self.settle()
            if not statement.startswith("SELECT"):
                self.forget()

    def forget(self) -> None:
        """Clear the cache at the commit, because SQL is changing entries directly."""
        self.settle()
        self._forgets = True

    @contextmanager
    def part(self) -> Iterator[None]:
        """Act as a savepoint: an exception discards the block's reads and changes."""
        before = len(self._changes), len(self._reads), self._in_table
        try:
            yield
        except BaseException:
            changes, reads, self._in_table = before
            del self._changes[changes:]
            del self._reads[reads:]
            raise

    def committed(self) -> None:
        """Update the cache after a commit."""
        remembered = self._remembered
        if self._in_table:
            remembered.written()
            if self._forgets or remembered.is_full:
                remembered.clear()
                return  # Values added to an empty cache would permanently take the form of entries.
        if not self._forgets:
            for read in self._reads:
                remembered.know(read)
            for changes in self._changes:
                remembered.take_over(changes, late=not self._in_table)
