"""State in a SQLite file, written to a log at each commit and to the table later.

Updating a table entry costs about ten times as much as logging the change in a row with others, and
a stage's calls often change the same entries. Each commit therefore appends one row to
`conveyor_state_log`. The net changes are applied to `conveyor_state` in bulk: before a SQL query
reads the table, when the log is large, and a few seconds after the last change. Until then the
cache serves them (`state_cache.py`).

This applies while a single process writes to the file. A process that finds another one's log
applies it first, and processes that alternate write directly to the table. While the log is not
empty, triggers reject other changes to the table, because they would be lost.
"""

from __future__ import annotations

import json
from collections.abc import Sequence

from conveyor_sdk.destinations.sqlite.connection import HandlerConnection
from conveyor_sdk.state.backends.persistent_values import FOREVER
from conveyor_sdk.state.backends.state_cache import StateCache
from conveyor_sdk.state.backends.state_changes import StateChanges, changes_of, latest
from conveyor_sdk.state.backends.state_table import ENTRIES_WITH_END, STATE, Place
from conveyor_sdk.state.backends.transaction_states import TransactionStates
from conveyor_sdk.values import json_text

LOG = f"{STATE}_log"
LOG_CHARACTERS_MAX = 16_000_000
"""When the log exceeds this size, it is applied to the table."""
LOG_ENTRIES_MAX = 20_000
"""The log is also applied beyond this many changes, if nearly all affect different entries. Waiting
would then save nothing, and would leave one call to write them all.
"""
_REFUSAL = (
    "the service has changes that are not in this table yet: pause its pipelines and try again"
    " after some seconds; a handler calls state.save() first"
)
CREATE = f"CREATE TABLE IF NOT EXISTS {LOG} (number INTEGER PRIMARY KEY, changes TEXT)"
_GUARDS = {what: f"{STATE}_before_{what.lower()}" for what in ("INSERT", "UPDATE", "DELETE")}
"""Triggers that reject outside changes. They exist only while the log is not empty, because
checking the log in a trigger would cost as much as the change itself.
"""


class LoggedState(TransactionStates):
    """The states in one SQLite file, shared by the successive transactions of one connection.

    A transaction calls `begin` first, `write_down` just before its commit, and finally `committed`
    or `failed`.
    """

    def __init__(self, connection: HandlerConnection) -> None:
        super().__init__(StateCache())
        self._connection = connection
        self._version: int | None = None
        """The file's data version at which the cache was valid, or None if it may be stale."""
        self._latest = 0
        """The file's data version when this transaction began."""
        self._characters = self._entries = 0
        """The size of the logged changes that the table does not have yet."""
        self._texts: list[str] = []
        """The log form of this transaction's changes, in order, until they are written to the
        table.
        """

    @property
    def is_late(self) -> bool:
        """Whether the table lacks some committed changes."""
        return self._characters > 0

    def begin(self, *, others_write: bool) -> None:
        """Begin a transaction.

        Args:
            others_write: Whether handlers may have changed the table through this connection.
        """
        self._changes, self._reads = [], []
        self._in_table = self._forgets = False
        ((self._latest,),) = self._connection.execute("PRAGMA data_version")
        if self._latest != self._version or others_write:
            self._remembered.clear()
            self._version = None
            self._put_into_table(self._read_log())
            self._in_table = True
        elif self._is_long or self._remembered.is_full:
            self.settle()

    @property
    def _is_long(self) -> bool:
        """Whether the log is large enough to be applied to the table."""
        different = self._entries > LOG_ENTRIES_MAX and (
            self._remembered.late_entries > 0.9 * self._entries
        )
        return different or self._characters > LOG_CHARACTERS_MAX

    def _add(self, changes: StateChanges) -> None:
        if changes.entries and not self._in_table:
            del self._texts[len(self._changes) :]  # Drop the changes that were rolled back.
            # Encode now, so that an invalid value fails its own record instead of the commit.
            self._texts.append(json_text.dumps(changes.columns()).decode())
        super()._add(changes)

    def settle(self) -> None:
        """Apply the log, and write directly to the table for the rest of the transaction."""
        if self._in_table:
            return
        self._in_table = True
        self._put_into_table(self._remembered.late)
        self._write(self._changes)

    def write_down(self) -> None:
        """Append this transaction's changes to the log, unless they are in the table."""
        if self._changes and not self._in_table:
            text = f"[{','.join(self._texts[: len(self._changes)])}]"
            if not self._characters:
                for what, guard in _GUARDS.items():
                    self._connection.execute(
                        f"CREATE TRIGGER IF NOT EXISTS {guard} BEFORE {what} ON {STATE}"
                        f" BEGIN SELECT RAISE(ABORT, '{_REFUSAL}'); END"
                    )
            self._connection.execute(f"INSERT INTO {LOG} (changes) VALUES (?)", (text,))  # noqa: S608
            self._characters += len(text)
            self._entries += sum([one.entries for one in self._changes])

    def committed(self) -> None:
        """Update the cache after a commit."""
        if self._in_table:
            self._characters = self._entries = 0
        super().committed()
        self._version = self._latest

    def failed(self) -> None:
        """Invalidate the cache, because it is unknown whether the transaction committed."""
        self._version = None

    def _read_log(self) -> Sequence[StateChanges]:
        found = self._connection.execute(f"SELECT changes FROM {LOG} ORDER BY number")  # noqa: S608
        return latest([changes_of(*one) for (text,) in found for one in json.loads(text)])

    def _put_into_table(self, late: Sequence[StateChanges]) -> None:
        if late:
            for guard in _GUARDS.values():
                self._connection.execute(f"DROP TRIGGER IF EXISTS {guard}")
            self._connection.execute(f"DELETE FROM {LOG}")  # noqa: S608
        self._write(late)

    def _write(self, changes: Sequence[StateChanges]) -> None:
        with self._connection.own():
            for one in changes:
                one.write(self._connection)

    def _has_ends(self, place: Place) -> bool:
        return self._connection.execute(ENTRIES_WITH_END, (*place, FOREVER)).fetchone() is not None
