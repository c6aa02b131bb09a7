"""Processes that can die between any two steps, and a SQLite file that can fail.

A step is a SQL statement or an operation of a destination. A dead process takes no further step:
its code unwinds, but its cleanup has no effect and its response is lost.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from conveyor_sdk.destinations.sqlite.connection import HandlerConnection
from conveyor_sdk.destinations.sqlite.database import SqliteDatabase

_TAKING_BACK = ("ROLLBACK", "RELEASE", "COMMIT")
"""A disk failure in one of these statements makes SQLite roll back the transaction."""


class Died(BaseException):
    """Raised by every step of a process that is dead."""


class Process:
    """One run of a service, from its start to its death.

    Args:
        fate: Decides before each step whether the process dies. It may run other processes.
        happens: Decides whether the named fault occurs now.
    """

    def __init__(self, fate: Callable[[], bool], happens: Callable[[str], bool]) -> None:
        self._fate = fate
        self.happens = happens
        self.is_dead = False

    def step(self) -> None:
        """Advance to the next step.

        Raises:
            Died: The process died.
        """
        self.is_dead = self.is_dead or self._fate()
        if self.is_dead:
            raise Died


class FailingSqlite(SqliteDatabase):
    """A real file, each statement of which is a step, and may fail as on a broken disk."""

    def __init__(self, path: Path, process: Process) -> None:
        super().__init__(path)
        self._process = process

    def _flush_later(self) -> None:
        """Start no flush thread, because the seed decides when to flush."""

    def _connect(self) -> HandlerConnection:
        connection = super()._connect()
        connection.execute("PRAGMA busy_timeout = 0")  # The lock holder is suspended.
        connection.execute("PRAGMA synchronous = OFF")  # Power cuts are not simulated.
        for name in ("execute", "executemany"):
            setattr(connection, name, partial(self._run, connection, getattr(connection, name)))
        return connection

    def _run(
        self, connection: HandlerConnection, run: Callable[..., Any], statement: str, *values: Any
    ) -> Any:
        process = self._process
        process.step()
        if process.happens("a statement fails"):
            if statement.startswith(_TAKING_BACK) or process.happens("with its transaction"):
                _take_back(connection)
            raise _disk_error()
        result = run(statement, *values)
        if statement.startswith("COMMIT"):
            process.step()
            if process.happens("a commit is denied"):
                raise _disk_error()
        return result


def _take_back(connection: HandlerConnection) -> None:
    before, connection.ends = connection.ends, True
    connection.rollback()
    connection.ends = before


def _disk_error() -> sqlite3.OperationalError:
    error = sqlite3.OperationalError("disk I/O error")
    error.sqlite_errorcode = sqlite3.SQLITE_IOERR
    return error
