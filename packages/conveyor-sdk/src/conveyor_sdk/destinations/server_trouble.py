"""Distinguishes failures of the database from failures caused by a record.

A failure caused by a record's content, such as a constraint violation, uses up the record's
attempts and then dead-letters it. A failure that an operator or time can fix is `ServerTrouble`,
and the record waits.
"""

from __future__ import annotations

import sqlite3
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

from conveyor_sdk.errors import Busy, SdkError

if TYPE_CHECKING:
    import psycopg

DDL_HINT = "Have an administrator run the output of `conveyor ddl --role ROLE`."

_STATEMENT_TIMEOUT = "57014"
_ABORTED_COPY = "error from Python:"
"""psycopg cancels a COPY with this text when the handler raises inside it."""
_INSUFFICIENT_PRIVILEGE = "42501"
_CONCURRENT_UPDATE = ("40001", "40P01")
_POSTGRESQL = (
    "08",  # connection exception; also the errors of PgBouncer
    "2200H",  # a sequence is exhausted
    "25006",  # read-only transaction, as on a standby
    "25P03",  # idle_in_transaction_session_timeout
    "25P04",  # transaction_timeout
    "26000",  # a pooler has lost a prepared statement
    "28",  # authentication
    "3D",  # no such database
    "40003",  # statement completion unknown
    *_CONCURRENT_UPDATE,
    _INSUFFICIENT_PRIVILEGE,
    "42P05",  # a pooler has another client's prepared statement
    "53",  # disk full, out of memory, too many connections
    "55",  # lock timeout, object in use or not ready
    "57",  # statement timeout, cancellation, shutdown
    "58",  # I/O error
    "72",  # snapshot too old
    "F0",  # configuration file
    "XX001",  # corrupt data. XX000 is left out: extensions use it for invalid input
    "XX002",  # corrupt index
)
"""SQLSTATE classes and codes."""
_POSTGRESQL_BY_ROUTINE = {
    (_INSUFFICIENT_PRIVILEGE, "ExecWithCheckOptions"): False,  # row-level security rejects a row
    ("08P01", "pq_copymsgbytes"): False,  # a binary value is too short for its type
    ("08P01", "pq_getmsgbyte"): False,
    ("08P01", "pq_getmsgbytes"): False,
    ("0A000", "RevalidateCachedQuery"): True,  # a migration has changed a prepared result type
}
"""Errors that share a code with others. The routine's name, unlike the text, is not translated."""
_SQLITE = frozenset(
    {
        *(sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_PROTOCOL),
        *(sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_PERM, sqlite3.SQLITE_READONLY),
        *(sqlite3.SQLITE_FULL, sqlite3.SQLITE_NOLFS, sqlite3.SQLITE_IOERR),
        *(sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB),
    }
)


class ServerTrouble(Busy):
    """The database has failed for a reason unrelated to the records.

    Attributes:
        is_statement_timeout: Whether a smaller or different batch may succeed immediately.
    """

    def __init__(
        self, reason: str, *, after: float = 1, is_statement_timeout: bool = False
    ) -> None:
        super().__init__(reason, after=after)
        self.is_statement_timeout = is_statement_timeout


class IgnoredStatementError(SdkError):
    """A handler has caught the error of a statement that aborted its transaction."""


def trouble_in(error: BaseException, sqlite_file: object = "SQLite") -> ServerTrouble | None:
    """Return the database failure behind an exception, however deeply it is wrapped."""
    psycopg_module = sys.modules.get("psycopg")  # optional; it raises nothing unless imported
    for one in causes(error):
        if isinstance(one, ServerTrouble):
            return one
        if isinstance(one, sqlite3.Error) and getattr(one, "sqlite_errorcode", 0) & 0xFF in _SQLITE:
            return ServerTrouble(f"{sqlite_file}: {one}")
        is_postgresql = psycopg_module is not None and isinstance(one, psycopg_module.Error)
        if is_postgresql and (found := postgresql_trouble(one)):  # type: ignore[arg-type]
            return found
    return None


def causes(error: BaseException) -> Iterator[BaseException]:
    """Yield an exception, the members of its groups and all that they were raised from."""
    pending: list[BaseException | None] = [error]
    seen: set[int] = set()
    while pending:
        one = pending.pop()
        if one is not None and id(one) not in seen:
            seen.add(id(one))
            yield one
            pending += [one.__context__, one.__cause__]
            pending += one.exceptions if isinstance(one, BaseExceptionGroup) else ()


def postgresql_trouble(error: psycopg.Error) -> ServerTrouble | None:
    """Return the database failure that a psycopg error reports, or None if a record caused it."""
    from psycopg import errors  # noqa: PLC0415 - optional

    code = error.sqlstate
    if not code:
        text = " ".join(str(error).split())
        is_connection = (
            isinstance(error, errors.OperationalError)
            and not isinstance(error, errors.PipelineAborted)
            and "number of parameters" not in text
        )
        return ServerTrouble(f"PostgreSQL: {text}") if is_connection else None
    if code == _STATEMENT_TIMEOUT and _ABORTED_COPY in str(error):
        return None
    routine = error.diag.source_function or ""
    if not _POSTGRESQL_BY_ROUTINE.get((code, routine), code.startswith(_POSTGRESQL)):
        return None
    reason = f"PostgreSQL: {error.diag.message_primary or error} (SQLSTATE {code})."
    if code == _INSUFFICIENT_PRIVILEGE and "conveyor_" in reason:
        reason += f" {DDL_HINT}"
    elif code == _STATEMENT_TIMEOUT:
        reason += " If this persists, look for locks or increase statement_timeout."
    return ServerTrouble(
        reason,
        after=0 if code in _CONCURRENT_UPDATE else 1,
        is_statement_timeout=code == _STATEMENT_TIMEOUT,
    )
