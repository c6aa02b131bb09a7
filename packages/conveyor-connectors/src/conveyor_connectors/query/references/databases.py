"""Reads a reference table from a database, in one statement and so from one snapshot."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from typing import Any

import pyarrow as pa

from conveyor_connectors.files.casting import cast_values
from conveyor_connectors.query.references.settings import ReferenceTable
from conveyor_connectors.shared.casts import Cast
from conveyor_connectors.shared.sql.dialect import Backend
from conveyor_connectors.shared.sql.reading.records import FORMS
from conveyor_connectors.shared.sql.schema import Column, Table, column_of, spelling
from conveyor_sdk import Busy
from conveyor_sdk.tables.json_values import MISFITS, array_of
from conveyor_sql.column_types import column_type

_VALUE_BYTES = 64
"""An estimate of the memory that a driver needs for each value."""


def read_table(config: ReferenceTable, backend: Backend, bytes_max: int) -> pa.Table:
    """Return all rows of a table or view, or raise `Busy`."""
    assert config.table is not None
    label = f"{config.table} in {backend.label}"
    with closing(backend), backend.reading() as session:
        if (table := session.describe(config.table)) is None:
            raise Busy(f"{label} does not exist; create it, or correct `table`")
        columns = [_column(table, name, label) for name in config.columns or table.columns]
        casts = {_column(table, name, label): cast for name, cast in config.types.items()}
        selected = ", ".join(session.selected(one, session.quote(one.name)) for one in columns)
        rows_max = bytes_max // (_VALUE_BYTES * (len(columns) + 1))
        rows = session.query(f"SELECT {selected} FROM {table.sql} LIMIT {rows_max + 1}")  # noqa: S608
    if len(rows) > rows_max:
        raise Busy(f"{label} has more than {rows_max:,} rows; raise `maxMemory`, or set `columns`")
    arrays = {}
    for place, column in enumerate(columns):
        try:
            arrays[column.name] = _array([row[place] for row in rows], column, casts.get(column))
        except MISFITS as error:
            raise Busy(
                f"{label}, column {column.name!r}: {error}. Correct the value, or declare another "
                "type in `types`"
            ) from None
    return pa.table(arrays)


def _column(table: Table, name: str, label: str) -> Column:
    if (found := spelling(name, table.columns)) is None:
        raise Busy(f"{label} has no column {name!r}; it has {', '.join(table.columns):.300}")
    return table.columns[found]


def _array(values: Sequence[Any], column: Column, cast: Cast | None) -> pa.Array:
    if cast is not None:
        array, faults = cast_values(values, cast)
        if faults:
            raise ValueError(faults[min(faults)])
        return array
    if (portable := column_of(column.name, column.portable_type)) is None:
        return pa.array(values)  # An untyped column of SQLite.
    kind = column_type(column.portable_type)
    if portable.kind in ("binary", "float"):
        return pa.array(values, kind)
    return array_of([None if one is None else _form(one, portable.kind) for one in values], kind)


def _form(value: object, kind: str) -> object:
    try:
        return FORMS[kind](str(value) if kind == "json" else value)
    except (*MISFITS, LookupError):
        raise ValueError(f"{value!r:.60} is not a valid {kind}") from None
