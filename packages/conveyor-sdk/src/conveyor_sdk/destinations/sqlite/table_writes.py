"""Writes a table to SQLite with one prepared INSERT.

Types that SQLite lacks are stored in their JSON forms, as a per-record handler receives them,
except that a decimal never has an exponent.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Sequence
from typing import Any

import pyarrow as pa

from conveyor_sdk.destinations.formats.row_lines import json_of
from conveyor_sdk.destinations.formats.table_columns import cast, columns_of, python_values
from conveyor_sdk.destinations.sql_tables import (
    key_columns,
    matched_columns,
    missing_table,
    on_conflict,
    quoted,
)
from conveyor_sdk.values.json_forms import form_of

_IDENTIFIER = r'"(?:[^"]|"")+"|[^".]+'
_NAME = re.compile(rf"(?:({_IDENTIFIER})\.)?({_IDENTIFIER})")
_COLUMNS = "SELECT name FROM pragma_table_info(?, ?)"
_REMEDIES = {
    "SQLITE_CONSTRAINT_PRIMARYKEY": "To update existing rows, pass key= to db.write()",
    "SQLITE_CONSTRAINT_UNIQUE": "To update existing rows, pass key= to db.write()",
    "SQLITE_CONSTRAINT_NOTNULL": "Give the column a value, or allow nulls",
    "SQLITE_CONSTRAINT_DATATYPE": "Convert the value in the handler, or change the column's type",
    "SQLITE_MISMATCH": "The INTEGER PRIMARY KEY column takes only integers",
}


def write_table(
    connection: sqlite3.Connection, table: object, name: str, key: str | Sequence[str]
) -> None:
    """Insert the rows of a table. See `HandlerConnection.write`."""
    given = columns_of(table)
    if not given:
        return
    target, stored = _describe(connection, name)
    arrays = matched_columns(given, stored, name)
    keys = key_columns(key, arrays)
    statement = (
        f"INSERT INTO {target} ({quoted(arrays)}) VALUES ({', '.join('?' * len(arrays))})"  # noqa: S608
        f" {on_conflict(keys, arrays) if keys else ''}"
    )
    columns = [_values(array, column) for column, array in arrays.items()]
    try:
        connection.executemany(statement, zip(*columns, strict=True))
    except sqlite3.IntegrityError as error:
        if remedy := _REMEDIES.get(error.sqlite_errorname):
            error.args = (f"cannot write to {name}: {error}. {remedy}",)
        raise


def _describe(connection: sqlite3.Connection, name: str) -> tuple[str, list[str]]:
    """Return a table's quoted name and its columns."""
    found = _NAME.fullmatch(name)
    if found is None:
        raise missing_table(name)
    parts = [
        one[1:-1].replace('""', '"') if one.startswith('"') else one
        for one in filter(None, found.groups())
    ]
    cursor = connection.cursor()
    cursor.row_factory = None
    try:
        rows = cursor.execute(_COLUMNS, (parts[-1], parts[0] if found[1] else None)).fetchall()
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode != sqlite3.SQLITE_ERROR:
            raise
        raise missing_table(name) from error  # No database of that name is attached.
    if not rows:
        raise missing_table(name)
    return quoted(parts, "."), [column for (column,) in rows]


def _values(array: pa.Array, name: str) -> list[Any]:
    kind = array.type
    if kind == pa.uint64():
        array = cast(array, pa.int64(), name, "Cast it to a string")
    if pa.types.is_temporal(kind) or pa.types.is_decimal(kind):
        distinct = array.dictionary_encode()  # Times repeat, and their conversion is slow.
        form = "{:f}".format if pa.types.is_decimal(kind) else form_of  # 0.00000001, not 1E-8
        forms = [form(one) for one in python_values(distinct.dictionary, name)]
        return [None if one is None else forms[one] for one in distinct.indices.to_pylist()]
    values = python_values(array, name)
    if pa.types.is_nested(kind):
        return [None if one is None else json_of(one, name) for one in values]
    return values
