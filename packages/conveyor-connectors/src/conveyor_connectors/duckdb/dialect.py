"""DuckDB's statements. Rows are loaded through Arrow."""

# ruff: noqa: S608 - identifiers are quoted, and values are parameters or Arrow tables

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, ClassVar

import duckdb

from conveyor_connectors.shared.sql.dialect import Columns, Session
from conveyor_connectors.shared.sql.replay import WriteLog
from conveyor_connectors.shared.sql.schema import Column, Index, Table, name_parts
from conveyor_connectors.shared.sql.staged import STAGING, delete_statement, merge_statements
from conveyor_connectors.shared.sql.writing.arrays import arrow_table
from conveyor_sdk import Busy, Reject
from conveyor_sdk.destinations.server_trouble import ServerTrouble

_OF_TABLE = (
    "database_name = current_database() AND lower(schema_name) = lower(?)"
    " AND lower(table_name) = lower(?)"
)
_BITS = {"TINYINT": 8, "SMALLINT": 16, "INTEGER": 32, "BIGINT": 64, "HUGEINT": 128, "FLOAT": 32}
_KINDS = {
    **{name.upper(): name for name in ("decimal", "boolean", "date", "time", "json", "uuid")},
    **dict.fromkeys(("TIMESTAMP", "TIMESTAMP_S", "TIMESTAMP_MS", "TIMESTAMP_NS"), "timestamp"),
    **{f"{sign}{name}": "integer" for name in _BITS if "INT" in name for sign in ("", "U")},
    **{"FLOAT": "float", "DOUBLE": "float", "VARCHAR": "text", "BLOB": "binary"},
    **{"TIMESTAMP WITH TIME ZONE": "timestamptz", "STRUCT": "nested", "MAP": "nested"},
}
_TIME_SCALES = {"TIMESTAMP_S": 0, "TIMESTAMP_MS": 3}
_REJECTED = (duckdb.DataError, duckdb.IntegrityError, duckdb.InvalidInputException)


class DuckdbSession(Session):
    """See `Session`."""

    dialect = "duckdb"
    errors = duckdb.Error
    types: ClassVar = {
        **{name: name.upper() for name in ("boolean", "date", "time", "json", "uuid")},
        **{"text": "VARCHAR", "integer": "BIGINT", "float": "DOUBLE", "binary": "BLOB"},
        **{"decimal": "DECIMAL(38,18)", "timestamp": "TIMESTAMP", "timestamptz": "TIMESTAMPTZ"},
    }
    decimal_max = (38, 38)
    compares_rows = False
    needs_cursor_index = False

    def __init__(self, connection: duckdb.DuckDBPyConnection) -> None:
        self._connection = connection
        self.log = WriteLog(connection.begin, connection.rollback)
        self.is_touched = False
        """Whether a statement has written or failed. A failure aborts the transaction."""

    def query(self, statement: str, values: Sequence[object] = ()) -> Sequence[Sequence[Any]]:
        """See `Session`."""
        try:
            return self._connection.execute(statement, values).fetchall()
        except duckdb.Error:
            self.is_touched = True
            raise

    def describe(self, name: str) -> Table | None:
        """See `Session`."""
        place = ["main", *name_parts(name)][-2:]
        rows = self.query(
            "SELECT column_name, data_type, is_nullable, column_default IS NOT NULL"
            f" FROM duckdb_columns() WHERE {_OF_TABLE} ORDER BY column_index",
            place,
        )
        if not rows:
            return None
        found = self.query(
            "SELECT constraint_column_names, constraint_type = 'PRIMARY KEY'"
            f" FROM duckdb_constraints() WHERE {_OF_TABLE}"
            " AND constraint_type IN ('PRIMARY KEY', 'UNIQUE')"
            " UNION ALL SELECT expressions::VARCHAR[], false"
            f" FROM duckdb_indexes() WHERE {_OF_TABLE} AND is_unique",
            place * 2,
        )
        columns = {row[0]: _column(*row) for row in rows}
        known = {**{self.quote(one): one for one in columns}, **{one: one for one in columns}}
        indexes = [
            Index(tuple(known.get(one, "") for one in names), True, is_primary)
            for names, is_primary in found
        ]
        return Table(self.table_sql(name), columns, indexes)

    def outcome(self, error: duckdb.Error) -> Busy | Reject:
        """See `Session`."""
        text = str(error).partition("\n\nLINE ")[0]
        if isinstance(error, _REJECTED) or "generated column" in text:
            return Reject(text)
        return ServerTrouble(f"DuckDB: {text}")

    def alter(self, name: str, statements: Sequence[str]) -> None:
        """See `Session`."""
        self.log.restart(lambda: [self.query(one) for one in statements])

    def insert(self, table: Table, columns: Columns) -> None:
        """See `Session`."""
        staged = self._staged(table, columns)
        self._apply(table, columns, [f"INSERT INTO {table.sql} ({self.listed(columns)}) {staged}"])

    def merge(self, table: Table, columns: Columns, keys: Sequence[str], *, update: bool) -> None:
        """See `Session`."""
        staged = self._staged(table, columns)
        self._apply(table, columns, merge_statements(table, staged, columns, keys, update=update))

    def delete(self, table: Table, keys: Columns) -> None:
        """See `Session`."""
        self._apply(table, keys, [delete_statement(table, self._staged(table, keys), keys)])

    def default(self, column: Column, value: object) -> str:
        """See `Session`."""
        text = "".join(f"\\x{byte:02x}" for byte in value) if isinstance(value, bytes) else value
        return super().default(column, str(text))

    def write(self, statement: str) -> None:
        """See `Session`."""
        self.is_touched = True
        self.log.write(lambda: self.query(statement))

    def _staged(self, table: Table, columns: Columns) -> str:
        casts = []
        for place, name in enumerate(columns):
            column = table.columns[name]
            value = f"c{place}::JSON" if column.kind == "nested" else f"c{place}"
            casts.append(f"CAST({value} AS {column.declared}) AS {self.quote(name)}")
        return f"(SELECT {', '.join(casts)} FROM {STAGING})"

    def _apply(self, table: Table, columns: Columns, statements: Sequence[str]) -> None:
        rows = arrow_table(table, columns).rename_columns([f"c{at}" for at in range(len(columns))])

        def step() -> None:
            self.is_touched = True
            self._connection.register(STAGING, rows)
            try:
                for statement in statements:
                    self.query(statement)
            finally:
                with suppress(duckdb.Error):  # The rollback of an aborted transaction drops it.
                    self._connection.unregister(STAGING)

        self.log.write(step)

    def selected(self, column: Column, sql: str) -> str:
        """See `Session`."""
        if column.kind == "nested":
            return f"to_json({sql})::VARCHAR"
        is_plain = column.kind in ("integer", "float", "text", "boolean", "binary")
        return sql if is_plain else f"{sql}::VARCHAR"

    def bound(self, column: Column, value: object, values: list[object]) -> str:
        """See `Session`."""
        values.append(str(value) if column.kind == "integer" else value)
        return f"CAST(? AS {column.declared})"

    def is_settled(self, column: Column, sql: str, seconds: float) -> str:
        """See `Session`."""
        now = "now()" if column.kind == "timestamptz" else "timezone('UTC', now())"
        return f"{sql} <= {now} - INTERVAL '{seconds:f} seconds'"


def _column(name: str, declared: str, is_nullable: bool, has_default: bool) -> Column:
    base = declared.partition("(")[0]
    kind = "nested" if declared.endswith("]") else _KINDS.get(base, "other")
    digits = [int(one) for one in re.findall(r"\d+", declared)] if kind == "decimal" else []
    return Column(
        name,
        kind,
        declared,
        precision=digits[0] if digits else None,
        scale=digits[1] if digits else _TIME_SCALES.get(base),
        bits=_BITS.get(base.removeprefix("U"), 64),
        is_unsigned=kind == "integer" and base.startswith("U"),
        is_nullable=is_nullable,
        has_default=has_default,
        is_sortable=kind not in ("nested", "json"),
    )
