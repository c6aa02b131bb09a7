"""SQLite as a destination and state store: its connection and transactions."""

from __future__ import annotations

import sqlite3
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from conveyor_sdk.destinations.database import (
    ANSWERS,
    TABLE,
    Database,
    SqlTransaction,
    Transaction,
    key,
)
from conveyor_sdk.destinations.deduplication.written_runs import Changes
from conveyor_sdk.destinations.server_trouble import ServerTrouble, trouble_in
from conveyor_sdk.destinations.server_waits import ServerWaits
from conveyor_sdk.destinations.sqlite.connection import (
    HandlerConnection,
    connect,
    end_transaction,
    rejected,
)
from conveyor_sdk.errors import Busy
from conveyor_sdk.state.backends import change_tracking, state_log
from conveyor_sdk.state.backends.change_tracking import MARKS
from conveyor_sdk.state.backends.state_log import LoggedState
from conveyor_sdk.state.backends.state_table import STATE, Place

WAIT_S = 30.0
"""How long a transaction waits for another process's write lock."""

FLUSH_AFTER_S = 2.0
"""How long after the last commit logged state changes are written to the state table."""
_CACHE_KIB = 64 * 1024
"""The size of the page cache, which must hold the pages that a large state reuses in each call."""

_CREATE = (
    f"CREATE TABLE IF NOT EXISTS {TABLE} (stage TEXT, first BLOB, next BLOB,"
    " PRIMARY KEY (stage, first)) WITHOUT ROWID",
    f"CREATE TABLE IF NOT EXISTS {ANSWERS} (stage TEXT, first BLOB, last BLOB, answers BLOB,"
    " PRIMARY KEY (stage, first))",
    f"CREATE TABLE IF NOT EXISTS {STATE} (stage TEXT, name TEXT, key TEXT, start INTEGER,"
    " until INTEGER, value TEXT, PRIMARY KEY (stage, name, key, start)) WITHOUT ROWID",
    f"CREATE INDEX IF NOT EXISTS {STATE}_until ON {STATE} (stage, name, until)",
    state_log.CREATE,
)


class SqliteDatabase(Database):
    """A SQLite file for exactly-once sinks and for the state of transforms.

    ```python
    @sink(destination=SqliteDatabase("shop.db"))
    def save(order: dict, db) -> None:
        db.execute("INSERT INTO orders VALUES (?, ?)", (order["id"], order["total"]))
    ```

    The handler's `db` is a `sqlite3.Connection` inside a transaction, which Conveyor commits. One
    handler writes at a time.

    Args:
        path: The database file. It is created if needed, but its directory must exist.
    """

    def __init__(self, path: str | Path) -> None:
        self._path = Path(path)
        self._lock = threading.Lock()
        self._waits = ServerWaits()
        self._connection: HandlerConnection | None = None
        self._file: tuple[int, int] | None = None
        """The device and inode of the file that the connection has open."""
        self._states: LoggedState
        self._flushing: threading.Timer | None = None
        self._committed_s = 0.0

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """Run a transaction under the write lock, and commit it when the block ends."""
        with self._lock, self._faults(), self._transaction() as transaction:
            yield transaction

    def blocked(self, at_least_s: float) -> str | None:
        """Describe an operation that has waited longer than `at_least_s`, if there is one."""
        if (waited_s := self._waits.longest_s) <= at_least_s:
            return None
        return (
            f"{self._path} has been locked or unresponsive for {waited_s:.0f}s. Look for another"
            " connection with an open transaction, and check the disk."
        )

    def named_by(self) -> Database:
        """Return this database, which stores its own deduplication records."""
        return self

    @property
    def path(self) -> Path:
        """The database file."""
        return self._path

    @property
    def file(self) -> tuple[int, int] | None:
        """The device and inode of the file that the latest transaction used."""
        return self._file

    def flush(self) -> None:
        """Write logged state changes to the state table, so that other clients can read them."""
        with self._lock:
            if self._connection is None or self._file != self._found() or not self._states.is_late:
                return
            try:
                with self._transaction() as transaction:
                    transaction.settle_state()
            except (Busy, sqlite3.Error):  # If the error persists, the next call reports it.
                if self._flushing is None:
                    self._flush_later()

    def _flush_later(self) -> None:
        self._flushing = threading.Timer(FLUSH_AFTER_S, self._flush_if_calm)
        self._flushing.daemon = True
        self._flushing.start()

    def _flush_if_calm(self) -> None:
        """Flush if there was no recent commit, or else check again later."""
        with self._lock:
            if time.monotonic() - self._committed_s < FLUSH_AFTER_S:
                self._flush_later()
                return
            self._flushing = None
        self.flush()

    def close(self) -> None:
        """Flush and close the connection. The next transaction reopens it."""
        self.flush()
        self.abandon()

    def abandon(self) -> None:
        """Close the connection without flushing, as if the process had been killed."""
        with self._lock:
            self._disconnect()

    @contextmanager
    def _transaction(self) -> Iterator[SqliteTransaction]:
        with self._faults(), self._waits:
            connection = self._connected()
            end_transaction(connection, "BEGIN IMMEDIATE")
        states = self._states
        try:
            with self._faults():
                states.begin(others_write=connection.others_write_state)
            yield SqliteTransaction(self, connection, states)
            self._commit(connection)
        except BaseException:
            states.failed()
            raise
        finally:
            if connection.in_transaction:
                end_transaction(connection, "ROLLBACK")
        states.committed()
        self._committed_s = time.monotonic()
        if states.is_late and self._flushing is None:
            self._flush_later()

    def _commit(self, connection: HandlerConnection) -> None:
        with self._faults(), self._waits:
            self._states.write_down()
            end_transaction(connection, "COMMIT")

    def _connected(self) -> HandlerConnection:
        if self._connection is not None and self._file != self._found():
            self._disconnect()  # Otherwise rows would be written to a deleted file.
        if self._connection is None:
            self._connection, self._file = self._connect(), self._found()
            self._states = LoggedState(self._connection)
        return self._connection

    def _disconnect(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def _found(self) -> tuple[int, int] | None:
        """Return the device and inode of the file now at the path, if any."""
        try:
            status = self._path.stat()
        except OSError:
            return None
        return status.st_dev, status.st_ino

    def _connect(self) -> HandlerConnection:
        connection = connect(
            self._path,
            "rwc",
            WAIT_S,
            # After SQLite rolls a transaction back, Python begins a new one for the next write,
            # which `authorize` denies. With None, that write would be autocommitted instead.
            isolation_level="DEFERRED",
            check_same_thread=False,
            factory=HandlerConnection,
        )
        assert isinstance(connection, HandlerConnection)
        try:
            _prepare(connection)
            connection.set_authorizer(connection.authorize)
            for statement in _CREATE:
                connection.execute(statement)
        except BaseException:
            connection.close()
            raise
        return connection

    @contextmanager
    def _faults(self) -> Iterator[None]:
        try:
            yield
        except sqlite3.Error as error:
            if trouble := self.trouble(error):
                raise trouble from error
            raise

    def trouble(self, error: BaseException) -> ServerTrouble | None:
        """Return the failure of the file or its disk behind an exception, if there is one."""
        return trouble_in(error, self._path)

    def fault(self, error: sqlite3.Error) -> Exception:
        """Return `ServerTrouble` if the file is at fault, or else the error unchanged."""
        return self.trouble(error) or error


class SqliteTransaction(SqlTransaction):
    """A SQLite transaction, which holds the write lock throughout."""

    connection: HandlerConnection
    is_alone = True

    def __init__(
        self, database: SqliteDatabase, connection: HandlerConnection, states: LoggedState
    ) -> None:
        self._database = database
        self.connection = connection
        self._states = states

    def execute(self, statement: str, values: Sequence[object]) -> Sequence[Sequence[Any]]:
        """See `Transaction`."""
        self._states.prepare(statement)
        with self.connection.own():
            return self.connection.execute(statement, values).fetchall()

    def execute_each(self, statement: str, rows: Sequence[Sequence[object]]) -> None:
        """See `SqlTransaction`."""
        self._states.prepare(statement)
        with self.connection.own():
            self.connection.executemany(statement, rows)

    def read_state(self, statement: str, values: Sequence[object]) -> Sequence[Sequence[Any]]:
        """See `SqlTransaction`."""
        return self.connection.execute(statement, values).fetchall()

    def settle_state(self) -> None:
        """See `SqlTransaction`."""
        self._states.settle()

    def states_of(self, place: Place) -> LoggedState:
        """See `SqlTransaction`."""
        return self._states

    def take_state(self, stage: str) -> None:
        """Check that the transaction is still open; it already holds the write lock."""
        self.connection.go_on()

    def note_changes(self) -> bool:
        """See `SqlTransaction`."""
        if not self.execute("SELECT 1 FROM sqlite_master WHERE name = ?", (MARKS,)):
            for statement in change_tracking.IN_SQLITE:
                self.connection.execute(statement)
        return True

    @contextmanager
    def part(self) -> Iterator[None]:
        """See `Transaction`."""
        try:
            with self._states.part(), self.connection:
                yield
        except Exception as error:
            if not isinstance(error, Busy) and (trouble := self.trouble(error)):
                raise trouble from None  # `error` may have it as its cause
            if getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_AUTH:
                raise rejected("BEGIN, COMMIT, ROLLBACK or executescript()") from error
            raise

    def trouble(self, error: BaseException) -> ServerTrouble | None:
        """See `Transaction`."""
        return self._database.trouble(error)

    def settle(self, stage: str, lineages: Sequence[int]) -> None:
        """Check that the transaction is still open; it already holds the write lock."""
        self.connection.go_on()

    def record(self, stage: str, changes: Changes) -> None:
        """See `Transaction`."""
        execute = self.connection.executemany
        execute(
            f"DELETE FROM {TABLE} WHERE stage = ? AND first = ?",  # noqa: S608
            [(stage, key(first)) for first in changes.gone],
        )
        execute(
            f"UPDATE {TABLE} SET next = ? WHERE stage = ? AND first = ?",  # noqa: S608
            [(key(run.next), stage, key(run.first)) for run in changes.longer],
        )
        execute(
            f"INSERT INTO {TABLE} VALUES (?, ?, ?)",  # noqa: S608
            [(stage, key(run.first), key(run.next)) for run in changes.new],
        )


def _prepare(connection: HandlerConnection) -> None:
    """Configure commits to be cheap, and durable across a power failure.

    A deleted rollback journal can reappear after a power failure and roll back the last
    transaction. A truncated one cannot, and is faster. A file that uses a write-ahead log keeps it.
    """
    if connection.execute("PRAGMA journal_mode").fetchone() == ("delete",):
        connection.execute("PRAGMA journal_mode = TRUNCATE")
    connection.execute(f"PRAGMA cache_size = -{_CACHE_KIB}")
