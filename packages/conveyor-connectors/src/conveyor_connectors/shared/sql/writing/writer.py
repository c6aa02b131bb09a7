"""Writes one batch of rows: changes the schema if needed, then applies the sink's mode."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from conveyor_connectors.connector import Finding
from conveyor_connectors.shared.sql.dialect import Session
from conveyor_connectors.shared.sql.schema import (
    DELETED_COLUMN,
    VERSION_COLUMN,
    Column,
    Table,
    spelling,
)
from conveyor_connectors.shared.sql.settings import SinkSettings
from conveyor_connectors.shared.sql.writing import changes
from conveyor_connectors.shared.sql.writing.arrays import listed
from conveyor_connectors.shared.sql.writing.fitting import Fitting, key_columns, shown
from conveyor_connectors.shared.sql.writing.rows import Rows
from conveyor_connectors.shared.sql.writing.versioned_upserts import upsert_newest
from conveyor_sdk import Busy, Partial, Reject
from conveyor_sdk.handlers.tabular.bad_rows import BAD_ROWS_MAX, TableRejected

ROUNDS = 3
"""Another writer may create the table first, so that columns must be added in a second round."""


def write_rows(config: SinkSettings, session: Session, rows: Rows, *, is_table: bool) -> None:
    """Write all rows, or raise an outcome, after which the caller rolls back.

    Raises:
        Partial: These rows do not fit.
        Reject: The database has rejected a row, which the caller finds by bisection.
        Busy: The database is unavailable, or an operator must change the table.
    """
    with located(config, rows), session.outcomes():
        _write(config, session, rows, is_table=is_table)


@contextmanager
def located(config: SinkSettings, rows: Rows) -> Iterator[None]:
    """Add the table, and the key of a single row, to the reason of a `Reject`."""
    try:
        yield
    except TableRejected:
        raise
    except Reject as error:
        place = place_of(config, rows, 0) if rows.count == 1 else f"table {config.table}"
        raise Reject(f"{place}: {error.reason}") from None


def table_problem(config: SinkSettings, session: Session, table: Table | None) -> Finding | None:
    """Return why no row can be written to a table."""
    subject = f"table {config.table}"
    if table is None:
        if config.schema_ == "evolve":
            return None
        return Finding(subject, "error", "it does not exist", "create it, or set schema: evolve")
    if not table.is_transactional:
        remedy = f"ALTER TABLE {table.sql} ENGINE=InnoDB;"
        return Finding(subject, "error", "its engine has no transactions", remedy)
    keys = key_columns(config, session, table)
    if missing := [name for name in keys if name not in table.columns]:
        remedy = f"correct key; the table has {', '.join(table.columns):.300}"
        return Finding(subject, "error", f"it has no key column {missing[0]!r}", remedy)
    own = [Column(VERSION_COLUMN, "text")] * (config.mode == "changes")
    own += [Column(DELETED_COLUMN, "boolean")] * (config.deletes == "soft")
    # The sink does not add these, because the table might be the source itself.
    if absent := [session.planned(one, ()) for one in own if one.name not in table.columns]:
        statements = "; ".join(session.add_statements(table, absent))
        remedy = f"check that it is the copy and not the source, then run {statements};"
        return Finding(subject, "error", f"it has no column {absent[0].name}", remedy)
    if config.mode != "append" and keys and not table.is_unique(keys):
        message = f"mode: {config.mode} needs a unique index on {', '.join(keys)}"
        remedy = session.index_statement(config.table, keys, unique=True)
        return Finding(subject, "error", message, remedy)
    return None


def usable_table(config: SinkSettings, session: Session) -> Table | None:
    """Return the table, or None if the sink must create it. A `table_problem` is `Busy`."""
    table = session.describe(config.table)
    if problem := table_problem(config, session, table):
        raise Busy(f"{problem.subject}: {problem.message}. To fix it: {problem.remedy}")
    return table


def _write(config: SinkSettings, session: Session, rows: Rows, *, is_table: bool) -> None:
    for _ in range(ROUNDS):
        table = usable_table(config, session)
        only_deletes = len(rows.deletes) == rows.count and not rows.faults
        if table is None and only_deletes and config.mode == "upsert":
            return
        fitting = Fitting(config, session, table, rows)
        if is_table and len(fitting.faults) == rows.count > BAD_ROWS_MAX:
            raise TableRejected(f"{place_of(config, rows, 0)}: {fitting.faults[0]}")
        if fitting.faults:
            faults = fitting.faults.items()
            raise Partial(
                {at: Reject(f"{place_of(config, rows, at)}: {why}") for at, why in faults}
            )
        if table is None:
            statements = [session.create_statement(config.table, fitting.new, fitting.keys)]
        elif fitting.new:
            statements = session.add_statements(table, fitting.new)
        else:
            _apply(config, session, table, fitting, rows)
            return
        session.alter(config.table, statements)
    names = ", ".join(repr(column.name) for column in fitting.new)
    raise Reject(
        f"the database takes {names:.200} for the name of another column; rename the field"
    )


def _apply(
    config: SinkSettings, session: Session, table: Table, fitting: Fitting, rows: Rows
) -> None:
    columns, shapes, keys = fitting.columns, fitting.shapes, fitting.keys
    if config.mode == "append":
        for group in changes.inserts(table, columns, shapes, range(rows.count)):
            session.insert(table, group)
    elif config.mode == "ignore":
        firsts = changes.first_of_each_key(columns, keys)
        for group in changes.inserts(table, columns, shapes, firsts):
            session.merge(table, group, keys, update=False)
    elif rows.versions:
        upsert_newest(session, config.table, table, fitting, rows.versions)
    else:
        for deleted, upserts in changes.folded(columns, shapes, keys, rows.deletes):
            if deleted:
                session.delete(table, deleted)
            for group in upserts:
                session.merge(table, group, keys, update=True)


def place_of(config: SinkSettings, rows: Rows, index: int) -> str:
    """Name the table, and a row's key if it has one."""
    fields = filter(None, (spelling(name, rows.fields) for name in config.keys))
    values = {name: listed(rows.fields[name][index : index + 1])[0] for name in fields}
    key = ", ".join(f"{name}={shown(one)}" for name, one in values.items() if one is not None)
    return f"table {config.table}, key {key}" if key else f"table {config.table}"
