"""A DuckDB file as a transactional destination.

A process that has the file open for writing locks out all others, even readers. So the file is
closed when it is idle, and another process's lock makes records wait.
"""

# ruff: noqa: S608 - values are parameters

from __future__ import annotations

import threading
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import cache
from pathlib import Path

import duckdb

from conveyor_connectors.duckdb.dialect import DuckdbSession
from conveyor_connectors.shared.sql.dialect import Session
from conveyor_connectors.shared.sql.local_files import FileBackend
from conveyor_sdk.destinations.database import TABLE, Database, Transaction, key, stored_runs
from conveyor_sdk.destinations.deduplication.written_runs import Changes, Run
from conveyor_sdk.destinations.server_trouble import ServerTrouble

IDLE_S = 0.5
"""How long the file stays open after a write."""
_CONFIG: dict[str, str | bool | int | float | list[str]] = {
    # A view or a default in the file could otherwise read other files or load extensions.
    "enable_external_access": False,
    "autoinstall_known_extensions": False,
    "autoload_known_extensions": False,
}
_CREATE = f"CREATE TABLE IF NOT EXISTS {TABLE} (stage VARCHAR, first BLOB, next BLOB)"


class _File:
    """This process's access to one file, which all its stages share."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._writer: duckdb.DuckDBPyConnection | None = None
        self._closing: threading.Timer | None = None

    @contextmanager
    def writing(self) -> Iterator[DuckdbSession]:
        with self._lock, self._faults():
            was_open = self._writer is not None
            if self._writer is None or not self._path.exists():
                self._close()
                self._writer = self._connect(read_only=False)
                self._writer.execute(_CREATE)
            session = DuckdbSession(self._writer)
            self._writer.begin()
            yield session
            session.log.check()
            self._writer.commit()
            if session.log.steps:
                self._close_later()
            elif not was_open:
                self._close()

    @contextmanager
    def reading(self) -> Iterator[DuckdbSession]:
        with self._lock, self._faults():
            self._close()
            with closing(self._connect(read_only=True)) as connection:
                yield DuckdbSession(connection)

    def close(self) -> None:
        with self._lock:
            self._close()

    def _connect(self, *, read_only: bool) -> duckdb.DuckDBPyConnection:
        return duckdb.connect(self._path, read_only=read_only, config=_CONFIG)

    def _close_later(self) -> None:
        if self._closing is not None:
            self._closing.cancel()
        self._closing = threading.Timer(IDLE_S, self.close)
        self._closing.daemon = True
        self._closing.start()

    def _close(self) -> None:
        """Close the file, which rolls back an open transaction."""
        if self._closing is not None:
            self._closing.cancel()
        writer, self._writer, self._closing = self._writer, None, None
        if writer is not None:
            with suppress(duckdb.Error):  # Commits are in the write-ahead log.
                writer.close()

    @contextmanager
    def _faults(self) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            self._close()
            if not isinstance(error, duckdb.Error):
                raise
            if "Could not set lock" in str(error):
                reason = "is open in another process; close that connection"
                raise ServerTrouble(f"{self._path} {reason}. DuckDB: {error}") from None
            raise ServerTrouble(f"{self._path}: {error}") from None


_file_at = cache(_File)
_files_lock = threading.Lock()


def _file(path: Path) -> _File:
    with _files_lock:
        return _file_at(path)


class DuckdbTransaction(Transaction):
    """A transaction that has the file to itself."""

    connection: DuckdbSession
    is_alone = True

    def __init__(self, session: DuckdbSession) -> None:
        self.connection = session
        self._runs: dict[str, list[Run]] = {}

    @contextmanager
    def part(self) -> Iterator[None]:
        """See `Transaction`."""
        session, log = self.connection, self.connection.log
        log.check()
        mark, session.is_touched = len(log.steps), False
        try:
            yield
        except BaseException:
            if log.is_intact and (session.is_touched or len(log.steps) > mark):
                del log.steps[mark:]
                log.restart()
            raise

    def recorded(self, stage: str, within: Run) -> Sequence[Run]:
        """See `Transaction`. A query costs more than many rows, so one reads all of a stage's."""
        if (runs := self._runs.get(stage)) is None:
            rows = self.connection.query(
                f"SELECT first, next FROM {TABLE} WHERE stage = ?", [stage]
            )
            runs = self._runs[stage] = sorted(stored_runs(rows))
        start, end = (bisect_left(runs, one, key=lambda run: run.first) for one in within)
        return runs[start:end]

    def record(self, stage: str, changes: Changes) -> None:
        """See `Transaction`."""
        session, runs = self.connection, [*changes.longer, *changes.new]
        self._runs.pop(stage, None)
        blobs = "unhex(unnest(string_split(?, ' ')))"
        if gone := [*changes.gone, *(run.first for run in changes.longer)]:
            deleting = f"DELETE FROM {TABLE} WHERE stage = ? AND first IN (SELECT {blobs})"
            session.log.write(lambda: session.query(deleting, [stage, _joined(gone)]))
        if runs:
            inserting = f"INSERT INTO {TABLE} SELECT ?, {blobs}, {blobs}"
            values = [stage, *map(_joined, zip(*runs, strict=True))]
            session.log.write(lambda: session.query(inserting, values))

    def settle(self, stage: str, lineages: Sequence[int]) -> None:
        """Check that the transaction is complete; it already excludes other writers."""
        self.connection.log.check()


def _joined(record_ids: Sequence[int]) -> str:
    """DuckDB converts one long string much faster than a list."""
    return " ".join([key(one).hex() for one in record_ids])


class DuckdbDatabase(Database):
    """The destination of the `duckdb` sink."""

    keeps_answers = False

    def __init__(self, backend: FileBackend) -> None:
        self._backend = backend
        self._used: _File | None = None

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """See `Database`."""
        self._used = _file(self._backend.prepared())
        with self._used.writing() as session:
            yield DuckdbTransaction(session)

    def named_by(self) -> Database:
        """Return this database, which stores its own deduplication records."""
        return self

    def close(self) -> None:
        """See `Database`."""
        if self._used is not None:
            self._used.close()


class DuckdbBackend(FileBackend):
    """A DuckDB file."""

    def destination(self) -> Database:
        """See `Backend`."""
        return DuckdbDatabase(self)

    @contextmanager
    def reading(self) -> Iterator[Session]:
        """See `Backend`. The file is open for one query at a time, so that a writer gets in."""
        with _file(self.existing()).reading() as session:
            yield session
