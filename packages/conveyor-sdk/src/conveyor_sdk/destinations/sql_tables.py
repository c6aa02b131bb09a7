"""What PostgreSQL and SQLite share when they write tables: column names, keys and messages."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pyarrow as pa


def quoted(names: Iterable[str], separator: str = ", ") -> str:
    """Return names as quoted SQL identifiers."""
    return separator.join('"' + name.replace('"', '""') + '"' for name in names)


def missing_table(name: str) -> ValueError:
    """Return the error for a table that does not exist."""
    return ValueError(
        f"the database has no table {name!r:.200}. Create it, or correct the name, which is"
        ' written as in SQL: sales, shop.sales or "Daily Sales"'
    )


def matched_columns(
    arrays: Mapping[str, pa.Array], stored: Sequence[str], table: str
) -> dict[str, pa.Array]:
    """Return arrays by the names of their columns in a database table.

    An array of nulls needs no column. Otherwise one record with an extra field would fail every
    row that shares its inferred schema.

    Raises:
        ValueError: The table lacks a column, or two arrays belong to one column.
    """
    matched = {}
    has_known = any(_spelling(name, stored) is not None for name in arrays)
    for name, array in arrays.items():
        column = _spelling(name, stored)
        if column is None and has_known and array.null_count == len(array):
            continue
        if column is None:
            raise ValueError(
                f"table {table} has no column {name!r}. Add the column, or drop or rename it in"
                f" the handler. The table has {', '.join(stored)}"
            )
        if column in matched:
            raise ValueError(f"two columns match column {column!r} of table {table}. Drop one")
        matched[column] = array
    return matched


def key_columns(key: str | Sequence[str], arrays: Mapping[str, pa.Array]) -> list[str]:
    """Return the columns of an upsert's key.

    Raises:
        ValueError: A key column is missing, or has a null, which never matches an existing row.
    """
    keys = []
    for name in [key] if isinstance(key, str) else key:
        column = _spelling(name, list(arrays))
        if column is None:
            raise ValueError(f"the key column {name!r} is not among {', '.join(arrays)}. Add it")
        if arrays[column].null_count:
            raise ValueError(f"the key column {name!r} has a null. Fill it, or drop the row")
        keys.append(column)
    return keys


def on_conflict(keys: Sequence[str], columns: Iterable[str]) -> str:
    """Return the clause that makes an INSERT update the other columns of an existing row."""
    others = [quoted([name]) for name in columns if name not in keys]
    updates = ", ".join(f"{name} = excluded.{name}" for name in others)
    return f"ON CONFLICT ({quoted(keys)}) DO {f'UPDATE SET {updates}' if others else 'NOTHING'}"


def _spelling(name: str, names: Sequence[str]) -> str | None:
    """Return the name itself, or else the only one that differs from it in case."""
    if name in names:
        return name
    alike = [one for one in names if one.lower() == name.lower()]
    return alike[0] if len(alike) == 1 else None
