"""Paging for a snapshot, which copies a table in short key ranges and can resume after any row."""

# ruff: noqa: S608 - identifiers are quoted, and values are parameters or escaped

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from conveyor_connectors.shared.sql.dialect import Session
from conveyor_connectors.shared.sql.reading.plan import Place, follows
from conveyor_connectors.shared.sql.schema import Column

FIRST_PAGE_ROWS = 16
PAGE_BYTES = 4 << 20


def fetch_page(
    session: Session,
    table_sql: str,
    selected: Sequence[str],
    *,
    key: Sequence[Column],
    after: Place | None,
    rows: int,
) -> Sequence[Sequence[Any]]:
    """Return the rows that follow a key. The expressions in `selected` call the table `t`."""
    values: list[object] = []
    condition = "" if after is None else f" WHERE {follows(session, key, after, values)}"
    order = ", ".join(f"t.{session.quote(one.name)}" for one in key)
    return session.query(
        f"SELECT {', '.join(selected)} FROM {table_sql} AS t{condition}"
        f" ORDER BY {order} LIMIT {rows}",
        values,
    )


def next_page_rows(rows: int, size: int, rows_max: int) -> int:
    """Return the length of the page after one of `size` bytes. Wide rows get short pages."""
    return max(1, min(rows_max, 8 * rows, rows * PAGE_BYTES // max(size, 1)))
