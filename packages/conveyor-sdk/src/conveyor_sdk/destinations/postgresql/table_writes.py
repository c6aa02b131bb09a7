"""Writes a table to PostgreSQL with `COPY`.

`COPY` cannot upsert, and does not support views, rules or row-level security. In those cases the
rows are copied to a temporary table and inserted from there.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import psycopg
import pyarrow as pa
import pyarrow.compute as pc
from psycopg import errors
from psycopg.rows import tuple_row

from conveyor_sdk.destinations.formats.table_columns import columns_of
from conveyor_sdk.destinations.postgresql.copy_binary import binary_pieces, matching
from conveyor_sdk.destinations.postgresql.copy_text import Column, copyable, csv_pieces
from conveyor_sdk.destinations.sql_tables import (
    key_columns,
    matched_columns,
    missing_table,
    on_conflict,
    quoted,
)

_DESCRIBE = """
SELECT c.oid::regclass::text, c.relkind = 'v' OR c.relhasrules OR row_security_active(c.oid),
       a.attname::text, coalesce(element.typname, base.typname)::text, element.oid IS NOT NULL
FROM pg_class c
JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
JOIN pg_type declared ON declared.oid = a.atttypid
JOIN pg_type base ON base.oid = coalesce(nullif(declared.typbasetype, 0), declared.oid)
LEFT JOIN pg_type element ON element.oid = base.typelem AND base.typcategory = 'A'
WHERE c.oid = to_regclass(%s) ORDER BY a.attnum
"""
_STAGING = "pg_temp.conveyor_staging"
_POSITION = "conveyor_position"
_REMEDIES: Mapping[type[psycopg.Error], str] = {
    errors.UniqueViolation: "To update existing rows, pass key= to db.write()",
    errors.NotNullViolation: "Give the column a value, or allow nulls",
    errors.InvalidColumnReference: "key= needs a primary key or a unique index on its columns",
    errors.DataError: "Convert the value in the handler, or change the column's type",
}


class _Target(NamedTuple):
    name: str
    """The table's name, quoted for use in a statement."""
    needs_insert: bool
    columns: Mapping[str, Column]


def write_table(
    connection: psycopg.Connection[Any], table: object, name: str, key: str | Sequence[str]
) -> None:
    """Write all rows or none. See `PostgresConnection.write`."""
    given = columns_of(table)
    if not given:
        return
    with connection.transaction(), psycopg.Cursor(connection, row_factory=tuple_row) as cursor:
        target = _describe(cursor, name)
        arrays = matched_columns(given, list(target.columns), name)
        keys = key_columns(key, arrays)
        # The server reads binary strings in the client's encoding, whatever COPY specifies.
        exact = matching(arrays, target.columns) if connection.info.encoding == "utf-8" else None
        arrays = exact or {one: copyable(arrays[one], target.columns[one]) for one in arrays}
        try:
            if keys or target.needs_insert:
                _insert(cursor, target.name, arrays, keys, is_binary=bool(exact))
            else:
                _copy(cursor, target.name, arrays, is_binary=bool(exact))
        except psycopg.Error as error:
            _explain(error, name, arrays)
            raise


def _describe(cursor: psycopg.Cursor[Any], name: str) -> _Target:
    try:
        rows = cursor.execute(_DESCRIBE, (name,)).fetchall()
    except (errors.InvalidName, errors.SyntaxError, errors.FeatureNotSupported) as error:
        raise missing_table(name) from error
    if not rows:
        raise missing_table(name)
    return _Target(rows[0][0], rows[0][1], {row[2]: Column(*row[2:]) for row in rows})


def _copy(
    cursor: psycopg.Cursor[Any], table: str, arrays: Mapping[str, pa.Array], *, is_binary: bool
) -> None:
    form = "binary" if is_binary else "csv, ENCODING 'UTF8'"
    with cursor.copy(f"COPY {table} ({quoted(arrays)}) FROM STDIN (FORMAT {form})") as copy:
        for piece in binary_pieces(arrays) if is_binary else csv_pieces(list(arrays.values())):
            copy.write(piece)


def _insert(
    cursor: psycopg.Cursor[Any],
    table: str,
    arrays: Mapping[str, pa.Array],
    keys: Sequence[str],
    *,
    is_binary: bool,
) -> None:
    names, count = quoted(arrays), len(next(iter(arrays.values())))
    cursor.execute(
        f"CREATE TABLE {_STAGING} AS SELECT {names}, 0::bigint AS {_POSITION}"  # noqa: S608
        f" FROM {table} WITH NO DATA",
        prepare=False,
    )
    numbered = {**arrays, _POSITION: pa.array(range(count), pa.int64())}
    _copy(cursor, _STAGING, numbered, is_binary=is_binary)
    rows = f"{names} FROM {_STAGING} ORDER BY {_POSITION}"
    if keys:  # The last row of a key wins. Sorted keys also keep concurrent calls from deadlocking.
        rows = (
            f"DISTINCT ON ({quoted(keys)}) {names} FROM {_STAGING}"
            f" ORDER BY {quoted(keys)}, {_POSITION} DESC {on_conflict(keys, arrays)}"
        )
    cursor.execute(
        f"INSERT INTO {table} ({names}) OVERRIDING SYSTEM VALUE SELECT {rows};"
        f" DROP TABLE {_STAGING}",
        prepare=False,
    )


def _explain(error: psycopg.Error, name: str, arrays: Mapping[str, pa.Array]) -> None:
    """Put the column and the remedy first in an error's text; it keeps its class and SQLSTATE."""
    remedy = next((text for kind, text in _REMEDIES.items() if isinstance(error, kind)), None)
    if remedy is None:
        return
    if isinstance(error, errors.CharacterNotInRepertoire):  # The server names no column.
        for column, array in arrays.items():
            if array.type == pa.string() and pc.any(pc.match_substring(array, "\0")).as_py():
                remedy = f"Remove the NUL characters from column {column!r}"
    diag = error.diag
    where = (diag.context or "").rpartition("\n")[2]
    details = " ".join(filter(None, (where, diag.message_detail)))
    error.args = (f"cannot write to {name}: {diag.message_primary!s:.200}. {remedy}. {details}",)
