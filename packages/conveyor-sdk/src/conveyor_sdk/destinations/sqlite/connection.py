"""How Conveyor opens a SQLite file, and the connection that handlers get."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import TracebackType
from typing import Any, Literal

from conveyor_sdk.destinations.error_messages import transaction_control_message
from conveyor_sdk.errors import Busy
from conveyor_sdk.state.backends.state_table import STATE

_WRITES = frozenset({sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE})


def connect(
    path: Path, mode: Literal["ro", "rw", "rwc"], wait_s: float, **options: Any
) -> sqlite3.Connection:
    """Open a file, with commits that survive a power failure.

    Args:
        path: The file.
        mode: `ro` only reads, `rw` also writes, and `rwc` also creates the file.
        wait_s: How long a statement waits for another connection's lock.
        options: Further arguments of `sqlite3.connect`.
    """
    target = path if mode == "rwc" else f"{path.absolute().as_uri()}?mode={mode}"
    connection: sqlite3.Connection = sqlite3.connect(
        target, timeout=wait_s, uri=mode != "rwc", **options
    )
    try:
        connection.execute("PRAGMA synchronous = FULL")
    except BaseException:
        connection.close()
        raise
    return connection


class HandlerConnection(sqlite3.Connection):
    """The handler's `db`: a connection whose transaction only Conveyor can end."""

    ends = False
    """Whether the transaction may end."""
    others_write_state = False
    """Whether a handler's statement has modified the state table."""
    _is_own = False

    def __enter__(self) -> HandlerConnection:
        self.go_on()
        self.execute("SAVEPOINT handler")
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> Literal[False]:
        if self.in_transaction:
            if kind is not None:
                self.execute("ROLLBACK TO handler")
            self.execute("RELEASE handler")
        return False

    def write(self, table: object, name: str, *, key: str | Sequence[str] = ()) -> None:
        """Insert the rows of a table.

        Columns are matched by name, and those that `table` lacks get their defaults. If this
        raises, no row is written.

        Args:
            table: An Arrow, Polars or pandas table.
            name: An existing table, written as in SQL: `sales`, `shop.sales` or `"Daily Sales"`.
            key: The columns of a primary key or unique index. A row then updates the existing row
                with its key, and the last of several rows with one key wins.

        Raises:
            ValueError: The table or a column does not exist, or a value cannot be converted.
            sqlite3.Error: SQLite has rejected a row.
        """
        from conveyor_sdk.destinations.sqlite.table_writes import write_table  # noqa: PLC0415 - needs pyarrow

        with self:
            write_table(self, table, name, key)

    def go_on(self) -> None:
        """Raise `Busy` if SQLite has rolled the transaction back, as it does on a full disk.

        Later writes would otherwise be committed without their deduplication records.
        """
        if not self.in_transaction:
            raise Busy("SQLite has rolled the transaction back", after=1)

    def commit(self) -> None:
        """Raise an error: Conveyor commits the rows together with their deduplication records."""
        if not self.ends:
            raise rejected("commit()")
        super().commit()

    def rollback(self) -> None:
        """Raise an error: a handler rolls back by raising an exception."""
        if not self.ends:
            raise rejected("rollback()")
        super().rollback()

    @contextmanager
    def own(self) -> Iterator[None]:
        """Mark the statements in the block as Conveyor's rather than the handler's."""
        before, self._is_own = self._is_own, True
        try:
            yield
        finally:
            self._is_own = before

    def authorize(self, action: int, argument: str | None, *_: str | None) -> int:
        """Deny handler statements that would end the transaction.

        SQLite calls this authorizer when it prepares a statement.
        """
        if action in _WRITES and argument == STATE and not self._is_own:
            self.others_write_state = True
        ends = action == sqlite3.SQLITE_TRANSACTION and not self.ends
        return sqlite3.SQLITE_DENY if ends else sqlite3.SQLITE_OK


def rejected(what: str) -> sqlite3.ProgrammingError:
    """Return the error for a handler that tries to end its transaction."""
    return sqlite3.ProgrammingError(transaction_control_message(what, "with db:"))


def end_transaction(connection: HandlerConnection, statement: str) -> None:
    """Run BEGIN, COMMIT or ROLLBACK, which the authorizer denies to handlers."""
    connection.ends = True
    try:
        # The comment keeps handlers from reusing the cached, authorized statement.
        connection.execute(f"{statement} -- conveyor")
    finally:
        connection.ends = False
