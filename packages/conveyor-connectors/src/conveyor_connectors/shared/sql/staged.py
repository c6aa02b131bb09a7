"""Statements that apply a table of staged rows, aliased `s`, in PostgreSQL and DuckDB."""

# ruff: noqa: S608 - identifiers are quoted, and no statement contains a value

from __future__ import annotations

from collections.abc import Collection, Sequence

from conveyor_connectors.shared.sql.schema import Table
from conveyor_sdk.destinations.sql_tables import quoted

STAGING = "conveyor_rows"


def merge_statements(
    table: Table, staged: str, names: Collection[str], keys: Sequence[str], *, update: bool
) -> list[str]:
    """Update by key, then insert. Unlike `ON CONFLICT`, an update may omit a required column."""
    match, listed = _match(keys), quoted(names)
    others = [quoted([name]) for name in names if name not in keys]
    changes = ", ".join(f"{name} = s.{name}" for name in others)
    updating = f"UPDATE {table.sql} AS t SET {changes} FROM {staged} AS s WHERE {match}"
    updating += _not_newer(table)
    inserting = (
        f"INSERT INTO {table.sql} ({listed}) SELECT {listed} FROM {staged} AS s"
        f" WHERE NOT EXISTS (SELECT 1 FROM {table.sql} AS t WHERE {match})"
    )
    return [updating, inserting] if update and others else [inserting]


def delete_statement(table: Table, staged: str, keys: Collection[str]) -> str:
    """Delete the staged keys."""
    match = _match([name for name in keys if name != table.version])
    return f"DELETE FROM {table.sql} AS t USING {staged} AS s WHERE {match}{_not_newer(table)}"


def _not_newer(table: Table) -> str:
    name = quoted([table.version])
    return f""" AND coalesce(t.{name}, '') <= s.{name} COLLATE "C\"""" if table.version else ""


def _match(keys: Collection[str]) -> str:
    return " AND ".join(f"t.{quoted([name])} = s.{quoted([name])}" for name in keys)
