"""States in a SQLite file: changes are written down with each commit, and into the table later.

To change an entry of a table costs some ten times as much as to write the change down in a row with
others, and calls of one stage often change the same entries. So a commit adds one row to
`conveyor_state_log`. The table `conveyor_state` gets what the last of them have left, all at once:
before anybody reads the table by SQL, when there is much of it, and some seconds after the last
change. Meanwhile the process remembers it (`remembered_state`).

That holds while one process writes into the file. What another one finds written down it puts into
the table first, and where several take turns, each writes into the table at once. Whoever changes
the table by other means while something is written down is refused by the database: the change
would be lost.
"""

from __future__ import annotations

import json
from collections.abc import Sequence

from conveyor_sdk.destinations.sqlite.connection import HandlerConnection
from conveyor_sdk.state.backends.persistent_values import FOREVER
from conveyor_sdk.state.backends.state_cache import RememberedState
from conveyor_sdk.state.backends.state_changes import StateChanges, changes_of, latest
from conveyor_sdk.state.backends.state_table import ENTRIES_WITH_END, STATE, Place
from conveyor_sdk.state.backends.transaction_states import TransactionStates
from conveyor_sdk.values import json_text

LOG = f"{STATE}_log"
LOG_CHARACTERS_MAX = 16_000_000
"""Beyond it the table gets what is written down."""
LOG_ENTRIES_MAX = 20_000
"""So it does beyond so many changes if nearly all are of different entries: to wait for more of
them would save nothing, and one call would have to write them all."""
_REFUSAL = (
    "the service has changes that are not in this table yet: pause its pipelines and try again"
    " after some seconds; a handler calls state.save() first"
)
CREATE = f"CREATE TABLE IF NOT EXISTS {LOG} (number INTEGER PRIMARY KEY, changes TEXT)"
_GUARDS = {what: f"{STATE}_before_{what.lower()}" for what in ("INSERT", "UPDATE", "DELETE")}
"""Triggers that refuse what others change. They are there as long as anything is written down: to
have them look for that themselves would cost as much as the changes of the table."""


class LoggedState(TransactionStates):
    """The states in one file, through one connection; used by its transactions, one by one.

    Each transaction begins with `begin`; `write_down` is the last thing before its commit, and then
    comes `committed` or `failed`.
    """

    def __init__(self, connection: HandlerConnection) -> None:
        super().__init__(RememberedState())
        self._connection = connection
        self._version: int | None = None
        """Of the file, when what is remembered was right; None: it may be wrong."""
        self._latest = 0
        """Version at the beginning of this transaction."""
        self._characters = self._entries = 0
        """That are written down, and that the table has not got."""
        self._texts: list[str] = []
        """Of the changes of this transaction, in order, until the table gets them."""

    @property
    def is_late(self) -> bool:
        """Whether the table has not all changes that are committed."""
        return self._characters > 0

    def begin(self, *, others_write: bool) -> None:
        """Begin a transaction.

        Args:
            others_write: Statements of handlers may have changed the table through this connection.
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
        """Whether so much is written down that the table has to get it."""
        different = self._entries > LOG_ENTRIES_MAX and (
            self._remembered.late_entries > 0.9 * self._entries
        )
        return different or self._characters > LOG_CHARACTERS_MAX

    def _add(self, changes: StateChanges) -> None:
        if changes.entries and not self._in_table:
            del self._texts[len(self._changes) :]  # of parts that were taken back
            # What has no form in JSON fails here, with its record, and not all at the commit.
            self._texts.append(json_text.dumps(changes.columns()).decode())
        super()._add(changes)

    def settle(self) -> None:
        """Have the table as it would be without a log, for the rest of the transaction."""
        if self._in_table:
            return
        self._in_table = True
        self._put_into_table(self._remembered.late)
        self._write(self._changes)

    def write_down(self) -> None:
        """Write down what the table does not get."""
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
        """Remember what the transaction has left."""
        if self._in_table:
            self._characters = self._entries = 0
        super().committed()
        self._version = self._latest

    def failed(self) -> None:
        """Look at the file again: nobody knows whether the transaction is in it."""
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
