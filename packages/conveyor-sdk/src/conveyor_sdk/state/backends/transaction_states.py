"""The states of stages as a transaction sees and changes them, through what is remembered of them.

The table has each change at once, unless a subclass puts that off (`state_log`). What a transaction
has read and changed is remembered for the next ones when it is committed.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

from conveyor_sdk.state.backends.persistent_values import Key, Value, Values
from conveyor_sdk.state.backends.state_cache import KnownState, Read, RememberedState
from conveyor_sdk.state.backends.state_changes import EntryChanges, StateChanges, ValueChanges
from conveyor_sdk.state.backends.state_table import STATE, Changes, Place, Spot


class TransactionStates(ABC):
    """See the module.

    Args:
        remembered: What is known of the states when a transaction begins.
    """

    def __init__(self, remembered: RememberedState) -> None:
        self._remembered = remembered
        self._changes: list[StateChanges] = []
        """Of this transaction, in order."""
        self._reads: list[Read] = []
        self._in_table = True
        """Whether the table has all changes, and gets those that follow at once."""
        self._forgets = False

    @abstractmethod
    def _write(self, changes: Sequence[StateChanges]) -> None:
        """Write changes into the table."""

    @abstractmethod
    def _has_ends(self, place: Place) -> bool:
        """Whether the table has entries of a state that do not last until they are deleted."""

    def of(self, place: Place) -> KnownState:
        """Return what need not be read of a state."""
        if self._changes or self._forgets:
            self.settle()  # for what has changed in this transaction, the table knows
            return KnownState()
        known = self._remembered.of(place)
        known.use_entries()
        return known

    def values(self, place: Place) -> dict[Key, Value] | None:
        """Return what is remembered of a state if all of it lasts until it is deleted, else None.

        What is read of the table beside it is to be added to it.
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
        """Count what was added to `values`: too much is forgotten."""
        self._remembered.count(characters)

    def know(self, read: Read) -> None:
        """Remember what was read, if this transaction is committed."""
        self._reads.append(read)

    def change(self, place: Place, changes: Changes, ends: Mapping[Spot, int | None]) -> None:
        """Change a state; see `write_changes`."""
        self._add(EntryChanges(place, changes, ends))

    def change_values(self, place: Place, values: Values) -> None:
        """Change one of which `values` has returned something."""
        self._add(ValueChanges(place, values))

    def _add(self, changes: StateChanges) -> None:
        if not changes.entries:
            return
        self._changes.append(changes)
        if self._in_table:
            self._write([changes])

    def settle(self) -> None:  # noqa: B027 - here it has them
        """Have all changes in the table, for the rest of the transaction."""

    def prepare(self, statement: str) -> None:
        """Have the table ready for a statement that goes past this."""
        if f"{STATE} " in statement:  # and not only the tables beside it
            self.settle()
            if not statement.startswith("SELECT"):
                self.forget()

    def forget(self) -> None:
        """Remember nothing when this transaction is committed: some entries change by SQL."""
        self.settle()
        self._forgets = True

    @contextmanager
    def part(self) -> Iterator[None]:
        """Enclose a part of the transaction that is taken back if it raises anything."""
        before = len(self._changes), len(self._reads), self._in_table
        try:
            yield
        except BaseException:
            changes, reads, self._in_table = before
            del self._changes[changes:]
            del self._reads[reads:]
            raise

    def committed(self) -> None:
        """Remember what the transaction has left."""
        remembered = self._remembered
        if self._in_table:
            remembered.written()
            if self._forgets or remembered.is_full:
                remembered.clear()
                return  # values that were taken over into nothing would stay entries for good
        if not self._forgets:
            for read in self._reads:
                remembered.know(read)
            for changes in self._changes:
                remembered.take_over(changes, late=not self._in_table)
