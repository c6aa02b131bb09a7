"""The tables in which a SQL sink keeps its own data, beside the table that it writes."""

from __future__ import annotations

import re
from collections.abc import Sequence

from conveyor_connectors.shared.sql.dialect import Session
from conveyor_connectors.shared.sql.schema import Column, Table, name_parts
from conveyor_sdk import Busy

_LAST_PART = re.compile(r'("([^"]|"")*"|`([^`]|``)*`|[^."`]+)$')


def beside(table: str, name: str) -> str:
    """Qualify a name with the schema of a table."""
    return _LAST_PART.sub(name, table)


def stored_name(session: Session, table: str) -> str:
    """Return a table's name without its schema, the same for all its spellings."""
    name = name_parts(table, lower=session.dialect == "postgres")[-1]
    return name.lower() if session.dialect in ("sqlite", "duckdb") else name  # Even if quoted.


def own_table(session: Session, name: str, keys: Sequence[str], value: str) -> Table:
    """Return a table of text columns, and create it if it does not exist."""
    if table := session.describe(name):
        return table
    columns = [session.planned(Column(one, "text"), keys) for one in (*keys, value)]
    statement = session.create_statement(name, columns, keys)
    try:
        session.alter(name, [statement])
    except session.errors as error:
        raise Busy(
            f"cannot create the table {name}: {error!s:.100}. If this persists, run"
            f" {statement}; and let the sink's user read and write it"
        ) from None
    if (table := session.describe(name)) is None:
        raise Busy(f"the table {name} is not visible; let the sink's user read and write it")
    return table
