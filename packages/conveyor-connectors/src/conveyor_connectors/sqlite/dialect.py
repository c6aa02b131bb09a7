"""SQLite. It enforces no types, so a column's kind comes from the name of its declared type."""

# ruff: noqa: S608 - identifiers are quoted, and values are parameters

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any, ClassVar

from conveyor_connectors.shared.sql.dialect import LOCK_WAIT_S, Columns, Session
from conveyor_connectors.shared.sql.local_files import FileBackend
from conveyor_connectors.shared.sql.schema import Column, Index, Table, name_parts
from conveyor_connectors.shared.sql.writing.arrays import plain_rows
from conveyor_sdk import Busy, Reject
from conveyor_sdk.destinations.database import Database, Transaction
from conveyor_sdk.destinations.server_trouble import trouble_in
from conveyor_sdk.destinations.sql_tables import on_conflict
from conveyor_sdk.destinations.sqlite.connection import connect
from conveyor_sdk.destinations.sqlite.database import SqliteDatabase

_KINDS = {
    "INT": "integer",
    "JSON": "json",
    "DECIMAL|NUMERIC": "decimal",
    "CHAR|CLOB|TEXT": "text",
    "BLOB": "binary",
    "REAL|FLOAT|DOUBLE": "float",
    "BOOL": "boolean",
    "TIMESTAMPTZ|TIMESTAMP WITH TIME": "timestamptz",
    "TIMESTAMP|DATETIME": "timestamp",
    "DATE": "date",
    "TIME": "time",
    "UUID": "uuid",
}
"""The first pattern in the declared type decides."""
_DAMAGED = re.compile(r"[\udc80-\udcff]")
"""Stands for bytes that are not valid UTF-8."""
_INDEXES = """
SELECT list.name, list."unique", coalesce(info.name, '')
FROM pragma_index_list(?1, ?2) AS list, pragma_index_info(list.name, ?2) AS info
WHERE NOT list.partial AND list.origin <> 'pk' ORDER BY list.name, info.seqno
"""


class SqliteSession(Session):
    """See `Session`."""

    dialect = "sqlite"
    errors = sqlite3.Error
    types: ClassVar = {
        **{name: name.upper() for name in ("text", "integer", "boolean", "date", "time", "uuid")},
        **{"timestamp": "TIMESTAMP", "timestamptz": "TIMESTAMPTZ"},
        **{"float": "REAL", "binary": "BLOB"},
        # Without TEXT in the name, SQLite would convert these values to floats.
        **{"decimal": "DECIMAL_TEXT", "json": "JSON_TEXT"},
    }
    decimal_max = (1000, 1000)
    stores_nan = False
    is_loosely_typed = True

    def __init__(self, connection: sqlite3.Connection, label: str) -> None:
        self._connection, self._label = connection, label

    def query(self, statement: str, values: Sequence[object] = ()) -> Sequence[Sequence[Any]]:
        """See `Session`."""
        return self._connection.execute(statement, values).fetchall()

    def describe(self, name: str) -> Table | None:
        """See `Session`."""
        place = ["main", *name_parts(name)][:-3:-1]
        rows = self.query(
            'SELECT name, type, "notnull", dflt_value IS NOT NULL OR hidden, pk'
            " FROM pragma_table_xinfo(?, ?) WHERE hidden <> 1",
            place,
        )
        if not rows:
            return None
        key = tuple(row[0] for row in sorted(rows, key=lambda row: row[4]) if row[4])
        found: dict[tuple[str, bool], list[str]] = {}
        for index, is_unique, column in self.query(_INDEXES, place):
            found.setdefault((index, bool(is_unique)), []).append(column)
        indexes = [Index(tuple(names), one[1], False) for one, names in found.items()]
        indexes += [Index(key, True, True)] if key else []
        return Table(self.table_sql(name), {row[0]: _column(row, key) for row in rows}, indexes)

    def outcome(self, error: sqlite3.Error) -> Busy | Reject:
        """See `Session`."""
        if trouble := trouble_in(error, self._label):
            return trouble
        is_of_rows = isinstance(error, sqlite3.IntegrityError | sqlite3.DataError)
        if is_of_rows or re.search("too many columns|generated column", str(error)):
            return Reject(str(error))
        return Busy(f"{self._label}: {error}")

    def not_null_remedy(self, table: Table, column: Column) -> str:
        """See `Session`."""
        return f"create the table again with {self.quote(column.name)} {column.declared} NOT NULL"

    def alter(self, name: str, statements: Sequence[str]) -> None:
        """See `Session`. The transaction already excludes other writers."""
        for statement in statements:
            self.query(statement)

    def insert(self, table: Table, columns: Columns) -> None:
        """See `Session`."""
        self._connection.executemany(self._inserting(table, columns), plain_rows(table, columns))

    def merge(self, table: Table, columns: Columns, keys: Sequence[str], *, update: bool) -> None:
        """See `Session`."""
        inserting, rows = self._inserting(table, columns), plain_rows(table, columns)
        if table.is_satisfied_by(columns):
            clause = on_conflict(keys, columns if update else keys)
            if table.version:
                clause += f" WHERE {self.is_replaced(table, f'excluded.{table.version}')}"
            self._connection.executemany(f"{inserting} {clause}", rows)
            return
        # SQLite checks NOT NULL before it looks for a conflict.
        equal = {name: f"{self.quote(name)} = ?{at}" for at, name in enumerate(columns, 1)}
        match = " AND ".join(equal[name] for name in keys)
        updating = f"UPDATE {table.sql} SET {', '.join(equal.values())} WHERE {match}"
        if table.version:
            updating += f" AND {self.is_replaced(table, f'?{[*columns].index(table.version) + 1}')}"
        finding = f"SELECT ?{len(columns)} FROM {table.sql} WHERE {match}"
        for row in rows:
            if not self.query(finding, row):
                self.query(inserting, row)
            elif update:
                self.query(updating, row)

    def delete(self, table: Table, keys: Columns) -> None:
        """See `Session`."""
        match = " AND ".join(
            self.is_replaced(table, "?") if name == table.version else f"{self.quote(name)} = ?"
            for name in keys
        )
        statement = f"DELETE FROM {table.sql} WHERE {match}"
        self._connection.executemany(statement, plain_rows(table, keys))

    def _inserting(self, table: Table, columns: Columns) -> str:
        places = ", ".join("?" * len(columns))
        return f"INSERT INTO {table.sql} ({self.listed(columns)}) VALUES ({places})"

    def selected(self, column: Column, sql: str) -> str:
        """See `Session`."""
        return sql

    def bound(self, column: Column, value: object, values: list[object]) -> str:
        """See `Session`."""
        if isinstance(value, str) and _DAMAGED.search(value):
            values.append(value.encode(errors="surrogateescape"))
            return "CAST(? AS TEXT)"
        values.append(value)
        return "?"

    def is_settled(self, column: Column, sql: str, seconds: float) -> str:
        """See `Session`. A value that is not a time is never held back."""
        return f"coalesce(julianday({sql}, 'auto'), 0) <= julianday('now') - {seconds:f} / 86400"

    def is_within(self, sql: str, latest: str, seconds: float) -> str:
        """See `Session`."""
        earliest = f"julianday({latest}, 'auto', '-{seconds:f} seconds')"
        return f"coalesce(julianday({sql}, 'auto') >= {earliest}, 1)"


def _column(row: Sequence[Any], key: Sequence[str]) -> Column:
    name, declared, is_required, has_default, _ = row
    upper = declared.upper()
    kind = next((kind for pattern, kind in _KINDS.items() if re.search(pattern, upper)), "any")
    digits = [int(one) for one in re.findall(r"\d+", upper)] if kind == "decimal" else []
    is_row_id = upper == "INTEGER" and list(key) == [name]
    return Column(
        name,
        kind,
        declared or "untyped",
        precision=digits[0] if digits else None,
        scale=[*digits, 0][1] if digits else None,
        bits=53 if kind == "decimal" and "TEXT" not in upper else 64,
        is_nullable=not (is_required or is_row_id),
        has_default=bool(has_default or is_row_id),
    )


class _Destination(SqliteDatabase):
    def __init__(self, backend: FileBackend) -> None:
        super().__init__(backend.path)
        self._backend = backend

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        self._backend.prepared()
        with super().transaction() as transaction:
            yield transaction


class SqliteBackend(FileBackend):
    """A SQLite file."""

    def destination(self) -> Database:
        """See `Backend`."""
        return _Destination(self)

    def session(self, db: Any) -> Session:
        """See `Backend`."""
        return SqliteSession(db, self.label)

    @contextmanager
    def reading(self) -> Iterator[Session]:
        """See `Backend`. The file is open for one query at a time, so it may be replaced."""
        try:
            with closing(connect(self.existing(), "ro", LOCK_WAIT_S)) as connection:
                connection.text_factory = lambda data: data.decode(errors="surrogateescape")
                yield SqliteSession(connection, self.label)
        except sqlite3.Error as error:
            raise Busy(f"{self.label}: {error}") from None
