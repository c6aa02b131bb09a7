"""A directory of files to which handlers append rows exactly once.

Files have no transactions, so a SQLite file in the same directory stores the deduplication records
and the number of the latest committed transaction. Before rows are appended, the current file
lengths and the transaction's number are written to `BEGUN`. If the next writer finds a number there
that was never committed, it truncates the files to those lengths. `BEGUN` also holds the SQLite
file's ID, so it is ignored if that file was deleted and recreated.

Invariants: rows are buffered until the transaction ends, so a failing handler writes nothing; each
step is synced to disk before the next; only one process writes at a time.
"""

from __future__ import annotations

import csv
import gzip
import json
import os
import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath
from typing import Any
from uuid import uuid4

from conveyor_sdk.destinations.database import Database, SqlTransaction, Transaction
from conveyor_sdk.destinations.deduplication.written_runs import Changes
from conveyor_sdk.destinations.files.durable_files import sync_folder, write_through
from conveyor_sdk.destinations.formats.row_formats import GZIP_MAGIC, RowFormat, format_of
from conveyor_sdk.destinations.formats.row_lines import (
    Row,
    cells_of,
    csv_line,
    fields_of,
    joined,
    line_of,
)
from conveyor_sdk.destinations.sqlite.database import SqliteDatabase
from conveyor_sdk.errors import Busy
from conveyor_sdk.tables.frames import is_table

NOTES = ".conveyor.sqlite"
BEGUN = ".conveyor.begun"
_CREATE = "CREATE TABLE IF NOT EXISTS conveyor_files (id TEXT, latest INTEGER)"
_BEGIN = "INSERT INTO conveyor_files SELECT ?, 0 WHERE NOT EXISTS (SELECT 1 FROM conveyor_files)"
_LATEST = "SELECT id, latest FROM conveyor_files"
_COMMIT = "UPDATE conveyor_files SET latest = latest + 1"


@dataclass(slots=True)
class _Addition:
    """The lines that a transaction appends to one file."""

    length: int
    """The file's length before the transaction."""
    columns: Sequence[str] = ()
    """The columns of a CSV file, once they are known."""
    lines: list[bytes] = field(default_factory=list)


class Files:
    """The `db` argument of a sink with a `FileDestination`."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._additions: dict[str, _Addition] = {}
        self._before: dict[str, tuple[int, Sequence[str]]] = {}
        """Each file's line count and columns before the current `part` first wrote to it."""

    def write(self, row: Row | Any, name: str) -> None:
        """Append a row, or the rows of a table, to a file.

        Args:
            row: A dictionary, a dataclass or a pydantic model. If the name ends in `.csv` or
                `.tsv`, the first row defines the columns; otherwise the row is a line of JSON. A
                string or bytes is written as one line, unchanged. An Arrow, Polars or pandas
                table is written like its rows.
            name: The file's path within the directory. The file and its parent directories are
                created if needed. A final `.gz` compresses it.

        Raises:
            ValueError: The name is outside the directory or implies an unsupported format, or the
                row has a column that the file lacks.
        """
        name = str(PurePosixPath(name))
        addition = self._additions.get(name) or self._open(name)
        self._before.setdefault(name, (len(addition.lines), addition.columns))
        row_format = format_of(name)
        if type(row) is not dict and is_table(row):
            addition.lines += _table_lines(row, addition, name)
        elif row_format.delimiter and (fields := fields_of(row)) is not None:
            addition.lines += _csv_lines(cells_of(fields), addition, row_format.delimiter)
        else:
            addition.lines.append(line_of(row, name, row_format))

    def _open(self, name: str) -> _Addition:
        parts = PurePosixPath(name).parts
        if name.startswith("/") or any(part.startswith(".") for part in parts or "."):
            raise ValueError(
                f"{name!r} is not a valid file name in {self._folder}; use a relative path in "
                "which no part starts with a dot"
            )
        row_format = format_of(name)
        if row_format.parquet:
            raise ValueError(
                f"cannot write {name!r}: a FileDestination appends rows, which Parquet does not "
                "allow. Use an ObjectStoreDestination or a DeltaDestination"
            )
        addition = _Addition(0)
        with _found(self._folder / name) as file:
            if file is not None and (length := file.seek(0, os.SEEK_END)):
                addition = _Addition(length, _columns_in(file, name, row_format))
        self._additions[name] = addition
        return addition

    @contextmanager
    def part(self) -> Iterator[None]:
        """Act as a savepoint: an exception discards the rows written in the block."""
        outer, self._before = self._before, {}
        try:
            yield
        except BaseException:
            for name, (count, columns) in self._before.items():
                addition = self._additions[name]
                addition.columns = columns
                del addition.lines[count:]
            raise
        finally:
            self._before = {**self._before, **outer}

    def save(self, notes: str, number: int) -> bool:
        """Append all rows to their files and sync them. Return whether there were any.

        Args:
            notes: The ID of the deduplication database.
            number: The transaction's number.
        """
        added = {name: one for name, one in self._additions.items() if one.lines}
        if not added:
            return False
        lengths = {name: one.length for name, one in added.items()}
        write_through(self._folder / BEGUN, "wb", json.dumps([notes, number, lengths]).encode())
        for name, one in added.items():
            path = self._folder / name
            path.parent.mkdir(parents=True, exist_ok=True)
            row_format = format_of(name)
            gap = b"" if row_format.gzip else _gap(path)
            write_through(path, "ab", gap + joined(one.lines, row_format))
        new = [self._folder / name for name, one in added.items() if not one.length]
        for folder in {path.parent for path in new}:
            sync_folder(folder)
        return True


class FileDestination(Database):
    """A directory of files to which sinks append rows exactly once.

    ```python
    @sink(destination=FileDestination("out"))
    def save(order: dict, db: Files) -> None:
        db.write(order, "orders.csv")
    ```

    One handler writes at a time. A concurrent reader can see a partial line, and after a crash it
    can see rows that are later rolled back. `ObjectStoreDestination` has neither limitation.

    Args:
        folder: The directory, which is created if needed. Existing files are only appended to.
    """

    def __init__(self, folder: str | Path) -> None:
        self._folder = Path(folder)
        self._dedup = SqliteDatabase(self._folder / NOTES)

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """Collect rows in memory, and append them to their files when the block ends."""
        with self._faults():
            self._folder.mkdir(parents=True, exist_ok=True)
        # A separate transaction, because the ID must be durable before it is used.
        with self._dedup.transaction() as notes:
            assert isinstance(notes, SqlTransaction)
            notes.execute(_CREATE, ())
            notes.execute(_BEGIN, (uuid4().hex,))
        with self._dedup.transaction() as notes:
            assert isinstance(notes, SqlTransaction)
            with self._faults():
                (known,) = notes.execute(_LATEST, ())
                self._cut_back(*known)
            files = Files(self._folder)
            yield FileTransaction(files, notes)
            with self._faults():
                if files.save(known[0], known[1] + 1):
                    notes.execute(_COMMIT, ())

    def _cut_back(self, notes: str, latest: int) -> None:
        """Roll back the rows of a transaction that began but did not commit."""
        with _found(self._folder / BEGUN) as file:
            text = b"" if file is None else file.read()
        try:
            those, number, lengths = json.loads(text)
        # No transaction has begun, or the machine stopped before any row was written.
        except ValueError:
            return
        if those == notes and number > latest:
            for name, length in lengths.items():
                path = self._folder / name
                if path.exists() and path.stat().st_size > length:
                    os.truncate(path, length)
            write_through(self._folder / BEGUN, "wb", b"")

    @contextmanager
    def _faults(self) -> Iterator[None]:
        """Convert storage errors, such as a full disk, to `Busy`, so that the records wait."""
        try:
            yield
        except OSError as error:
            raise Busy(f"{self._folder}: {error}", after=1) from error
        except sqlite3.Error as error:
            raise self._dedup.fault(error) from error

    def named_by(self) -> Database:
        """Return the SQLite database that holds the deduplication records."""
        with self._faults():
            self._folder.mkdir(parents=True, exist_ok=True)
        return self._dedup

    def close(self) -> None:
        """Close the idle connections to the deduplication database."""
        self._dedup.close()

    def abandon(self) -> None:
        """Discard uncommitted data, as if the process had been killed."""
        self._dedup.abandon()


class FileTransaction(SqlTransaction):
    """A transaction whose deduplication records and state are stored in the SQLite file."""

    connection: Files
    is_alone = True

    def __init__(self, files: Files, notes: SqlTransaction) -> None:
        self.connection = files
        self._dedup = notes

    @contextmanager
    def part(self) -> Iterator[None]:
        """See `Transaction`."""
        with self._dedup.part(), self.connection.part():
            yield

    def record(self, stage: str, changes: Changes) -> None:
        """See `Transaction`."""
        self._dedup.record(stage, changes)

    def settle(self, stage: str, lineages: Sequence[int]) -> None:
        """See `Transaction`."""
        self._dedup.settle(stage, lineages)

    def execute(self, statement: str, values: Sequence[object]) -> Sequence[Sequence[Any]]:
        """See `SqlTransaction`."""
        return self._dedup.execute(statement, values)

    def execute_each(self, statement: str, rows: Sequence[Sequence[object]]) -> None:
        """See `SqlTransaction`."""
        self._dedup.execute_each(statement, rows)

    def take_state(self, stage: str) -> None:
        """See `SqlTransaction`."""
        self._dedup.take_state(stage)

    def note_changes(self) -> bool:
        """See `SqlTransaction`."""
        return self._dedup.note_changes()


def _columns_in(file: Any, name: str, row_format: RowFormat) -> Sequence[str]:
    """Return the header of a non-empty CSV file.

    Raises:
        ValueError: The name ends in `.gz`, but the file is not compressed.
    """
    file.seek(0)
    if row_format.gzip and file.read(len(GZIP_MAGIC)) != GZIP_MAGIC:
        raise ValueError(
            f"cannot append to {name!r}: the file is not gzip. Compress it, or move it away"
        )
    if not row_format.delimiter:
        return ()
    file.seek(0)
    with gzip.open(file) if row_format.gzip else nullcontext(file) as lines:
        texts = (line.decode("utf-8-sig") for line in lines)
        return next(csv.reader(texts, delimiter=row_format.delimiter), ())


def _csv_lines(row: Mapping[str, str], addition: _Addition, delimiter: str) -> list[bytes]:
    """Return a row's CSV line, preceded by the header if the file has none yet."""
    header = _header(row, addition, delimiter)
    return [*header, csv_line([row.get(column) for column in addition.columns], delimiter)]


def _table_lines(table: object, addition: _Addition, name: str) -> list[bytes]:
    """Return a table's lines, preceded by the header if a CSV file has none yet."""
    from conveyor_sdk.destinations.formats import table_lines  # noqa: PLC0415 - needs pyarrow

    row_format = format_of(name)
    if not row_format.delimiter:
        return table_lines.json_lines(table, name, row_format)
    cells = table_lines.Cells(table)
    if not cells.columns:
        return []
    header = _header(cells.columns, addition, row_format.delimiter)
    return [*header, cells.lines(addition.columns, row_format.delimiter)]


def _header(row: Mapping[str, object], addition: _Addition, delimiter: str) -> list[bytes]:
    """Check a row's columns against the file's. Return the header if the file has none yet."""
    lines = []
    if not addition.columns:
        addition.columns = tuple(row)
        lines.append(csv_line(addition.columns, delimiter))
    if strangers := row.keys() - set(addition.columns):
        raise ValueError(
            f"the file has the columns {', '.join(addition.columns)}, but the row also has "
            f"{', '.join(sorted(strangers))}. Drop the extra columns, or write to another file"
        )
    return lines


@contextmanager
def _found(path: Path) -> Iterator[Any]:
    """Open a file for reading, or yield None if it does not exist."""
    try:
        file = path.open("rb")
    except FileNotFoundError:
        yield None
        return
    with file:
        yield file


def _gap(path: Path) -> bytes:
    """Return a newline if the file's last line lacks one, as many editors leave it."""
    with _found(path) as file:
        if file is None or not file.seek(0, os.SEEK_END):
            return b""
        file.seek(-1, os.SEEK_END)
        return b"" if file.read() == b"\n" else b"\n"
