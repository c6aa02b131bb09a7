"""The connection to PostgreSQL that handlers get, inside a transaction that they cannot end.

Importing this module requires psycopg. Settings that must hold behind a transaction pooler are
local to the transaction, and are sent together with its BEGIN and COMMIT.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cache
from typing import Any

import psycopg
from psycopg.conninfo import conninfo_to_dict
from psycopg.pq import ConnStatus, ExecStatus, TransactionStatus
from psycopg.pq.abc import PGresult

from conveyor_sdk.destinations.error_messages import transaction_control_message
from conveyor_sdk.destinations.postgresql.transaction_statements import (
    ending_statement,
    may_end_transaction,
)
from conveyor_sdk.destinations.server_trouble import (
    IgnoredStatementError,
    ServerTrouble,
    postgresql_trouble,
)
from conveyor_sdk.destinations.server_waits import ServerWaits

CLIENT_DEFAULTS = {
    "connect_timeout": "10",
    "keepalives_idle": "10",
    "keepalives_interval": "5",
    "keepalives_count": "4",
    "tcp_user_timeout": "30000",
}
"""Default libpq parameters, which the connection string overrides."""
SERVER_DEFAULTS = {
    "tcp_keepalives_idle": "10",
    "tcp_keepalives_interval": "5",
    "tcp_keepalives_count": "4",
    "tcp_user_timeout": "30000",
    "client_connection_check_interval": "5000",
}
"""Default settings for a session without a pooler, applied unless they are configured."""

_SET_DEFAULT = (
    "SELECT set_config(name, %s, false) FROM pg_settings WHERE name = %s AND source = 'default'"
)
_DURABLE = (
    "CASE current_setting('synchronous_commit')"
    " WHEN 'off' THEN set_config('synchronous_commit', 'on', true) END"
)
_BEGIN = (
    "BEGIN ISOLATION LEVEL READ COMMITTED;"
    # A COMMIT runs the query of a holdable cursor, and this one fails. So the server rolls back
    # unless the cursor was closed, even if the COMMIT did not pass through a checked cursor.
    " DECLARE conveyor_commit_guard CURSOR WITH HOLD"
    " FOR SELECT current_setting('a Conveyor handler must not commit');"
    f" SELECT current_setting('transaction_read_only'), {_DURABLE},"
    " CASE current_setting('idle_in_transaction_session_timeout')"
    " WHEN '0' THEN set_config('idle_in_transaction_session_timeout', '{idle_s}s', true) END"
)
_COMMIT = f"CLOSE ALL; SELECT {_DURABLE}; COMMIT"
_IDLE, _OPEN = TransactionStatus.IDLE, TransactionStatus.INTRANS


def _rejected(what: str) -> psycopg.ProgrammingError:
    return psycopg.ProgrammingError(transaction_control_message(what, "with db.transaction():"))


@cache
def _checking(cursor: type[Any]) -> type[Any]:
    """Return a subclass of a cursor class that rejects statements which end the transaction."""
    if getattr(cursor, "checks_statements", False):
        return cursor

    class Checking(cursor):  # type: ignore[misc]
        checks_statements = True

        def _convert_query(self, query: Any, params: Any = None) -> Any:
            """Every way to run a statement calls this before anything is sent."""
            converted = super()._convert_query(query, params)
            if may_end_transaction(converted.query):
                standard = self.connection.pgconn.parameter_status(b"standard_conforming_strings")
                if found := ending_statement(converted.query, standard_strings=standard != b"off"):
                    raise _rejected(found)
            return converted

    Checking.__name__ = Checking.__qualname__ = cursor.__name__
    return Checking


class PostgresConnection(psycopg.Connection[Any]):
    """A psycopg connection whose transaction only Conveyor can commit or roll back.

    Attributes:
        trouble: The first server failure in the current `savepoint`, even if the handler caught it.
        is_reusable: Whether another transaction may use the connection.
    """

    trouble: ServerTrouble | None = None
    is_reusable = True
    _waits: ServerWaits
    _in_transaction = False
    _latest_error: psycopg.Error | None = None

    @classmethod
    def open(cls, conninfo: str, waits: ServerWaits) -> PostgresConnection:
        """Connect, with keepalives in both directions."""
        with waits:
            connection = cls.connect(conninfo, **connect_options(conninfo, writes=True))
        connection._waits = waits
        try:
            connection._configure()
        except BaseException:
            connection.disconnect()
            raise
        return connection

    def _configure(self) -> None:
        # A pooler reports a process ID of its own. Behind it, session settings would leak to other
        # clients, and a prepared statement may be gone in the next transaction.
        if self.execute("SELECT pg_backend_pid()").fetchone() != (self.info.backend_pid,):
            self.prepare_threshold = None
            return
        for name, value in SERVER_DEFAULTS.items():
            with suppress(psycopg.errors.InvalidParameterValue):  # not on the server's platform
                self.execute(_SET_DEFAULT, (value, name), prepare=False)

    @property
    def cursor_factory(self) -> type[Any]:
        """As in psycopg; cursors of any class check their statements."""
        return self._cursor_class

    @cursor_factory.setter
    def cursor_factory(self, cursor: type[Any]) -> None:
        self._cursor_class = _checking(cursor)  # type: ignore[arg-type]  # classes are hashable

    def write(self, table: object, name: str, *, key: str | Sequence[str] = ()) -> None:
        """Write the rows of a table with `COPY`.

        Columns are matched by name, and those that `table` lacks get their defaults. If this
        raises, no row is written.

        Args:
            table: An Arrow, Polars or pandas table.
            name: An existing table, written as in SQL: `sales`, `shop.sales` or `"Daily Sales"`.
            key: The columns of a primary key or unique index. A row then updates the existing row
                with its key, and the last of several rows with one key wins.

        Raises:
            ValueError: The table or a column does not exist, or a value cannot be converted.
            psycopg.Error: The server has rejected a row.
        """
        from conveyor_sdk.destinations.postgresql.table_writes import write_table  # noqa: PLC0415 - needs pyarrow

        write_table(self, table, name, key)

    def wait(self, *arguments: Any, **options: Any) -> Any:
        """Run one exchange with the server, as psycopg does for every operation."""
        self._check_not_ended()
        try:
            with self._waits:
                return super().wait(*arguments, **options)
        except psycopg.Error as error:
            self._remember(error)
            raise

    def _command(self, text: str) -> PGresult:
        """Run Conveyor's transaction control, at a fraction of a cursor's cost."""
        self._check_not_ended()
        try:
            with self.lock, self._waits:
                result = self.pgconn.exec_(text.encode())
            if self.pgconn.status != ConnStatus.OK:
                raise psycopg.OperationalError(result.error_message.decode(errors="replace"))
            if result.status == ExecStatus.FATAL_ERROR:
                raise psycopg.errors.error_from_result(result, encoding=self.info.encoding)
        except psycopg.Error as error:
            self._remember(error)
            raise
        return result

    def _check_not_ended(self) -> None:
        if self._in_transaction and self.pgconn.transaction_status == _IDLE:
            raise ServerTrouble("A handler has ended its PostgreSQL transaction. Fix the handler.")

    def _remember(self, error: psycopg.Error) -> None:
        self.trouble = self.trouble or postgresql_trouble(error)
        if error.sqlstate and not isinstance(error, psycopg.errors.InFailedSqlTransaction):
            self._latest_error = error

    @contextmanager
    def whole_transaction(self, idle_s: int) -> Iterator[None]:
        """Commit durably at the end, or roll back if anything is raised.

        Args:
            idle_s: The default for `idle_in_transaction_session_timeout`.
        """
        try:
            if self._command(_BEGIN.format(idle_s=idle_s)).get_value(0, 0) == b"on":
                self.is_reusable = False  # the next connection may reach the new primary
                raise ServerTrouble("PostgreSQL: the server is a standby or is set to read-only.")
            self._in_transaction = True
            yield
            self._command(_COMMIT)
        finally:
            self._in_transaction = False
            self.trouble = self._latest_error = None
            if self.pgconn.transaction_status != _IDLE:
                try:
                    super().rollback()
                except psycopg.Error:
                    self.disconnect()

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        """Enclose a handler: roll back to here if it raises or leaves the transaction aborted."""
        self.trouble = None
        self._savepoint_command("SAVEPOINT conveyor_handler")
        try:
            yield
            if self.pgconn.transaction_status != _OPEN:
                self._raise_ignored()
        except BaseException as error:
            with suppress(psycopg.Error, ServerTrouble):
                self._savepoint_command("ROLLBACK TO conveyor_handler; RELEASE conveyor_handler")
                with self.transaction(force_rollback=True):
                    pass  # makes psycopg forget its prepared statements, which may be stale
            if self.pgconn.transaction_status != _OPEN:
                self.disconnect()
            if isinstance(error, psycopg.Rollback):
                raise _rejected("psycopg.Rollback") from error
            raise
        self._savepoint_command("RELEASE conveyor_handler")

    def _savepoint_command(self, text: str) -> None:
        """If it fails, disconnect: the other records then wait, and none is blamed."""
        try:
            self._command(text)
        except psycopg.Error:
            self.disconnect()
            raise

    def _raise_ignored(self) -> None:
        raise IgnoredStatementError(
            "The handler caught an error that aborted its transaction. To recover from an error,"
            f" run the statement in `with db.transaction():`. The error: {self._latest_error}"
        ) from self._latest_error

    def commit(self) -> None:
        """Raise an error: Conveyor commits the rows together with their deduplication records."""
        raise _rejected("commit()")

    def rollback(self) -> None:
        """Raise an error: the transaction also holds the rows of other records."""
        raise _rejected("rollback()")

    def close(self) -> None:
        """Close the connection. Inside a transaction this raises an error, like `rollback`."""
        if self._in_transaction:
            raise _rejected("close()")
        super().close()

    def __enter__(self) -> PostgresConnection:
        raise _rejected("`with db:`, which commits")

    def disconnect(self) -> None:
        """Close the connection; the server rolls back what is open."""
        super().close()


def connect_options(conninfo: str, *, writes: bool) -> dict[str, Any]:
    """Return the arguments with which Conveyor opens every connection to PostgreSQL.

    They omit what the connection string or the environment sets. Among several hosts, a connection
    that writes chooses the primary.
    """
    try:
        given = conninfo_to_dict(conninfo)
    except psycopg.ProgrammingError:  # its text may quote the password
        raise ServerTrouble(
            "The connection string of PostgresDatabase is invalid. Use the form"
            " postgresql://USER@HOST/DATABASE, and percent-encode special characters."
        ) from None
    defaults: dict[str, Any] = dict(CLIENT_DEFAULTS)
    if "PGCONNECT_TIMEOUT" in os.environ:
        del defaults["connect_timeout"]
    hosts = given.get("host") or given.get("hostaddr") or os.environ.get("PGHOST", "")
    if writes and "," in str(hosts) and "PGTARGETSESSIONATTRS" not in os.environ:
        defaults["target_session_attrs"] = "read-write"
    return {"autocommit": True} | {name: one for name, one in defaults.items() if name not in given}
