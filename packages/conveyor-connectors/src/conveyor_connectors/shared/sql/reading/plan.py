"""The queries of an incremental read.

Rows are sorted by the cursor and the primary key together, and each page continues after the last
row of the previous one. So rows with equal cursors are neither lost nor repeated.
"""

# ruff: noqa: S608 - identifiers are quoted, and values are parameters or escaped

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from conveyor_connectors.connector import Finding
from conveyor_connectors.shared.sql.dialect import Session
from conveyor_connectors.shared.sql.schema import Column, Table, spelling
from conveyor_connectors.shared.sql.settings import SourceSettings
from conveyor_sdk import Busy

Place = Sequence[Any]
"""The values of a row's cursor and key, as the driver returned them."""


class UnusableTable(Busy):
    """The source cannot read the table until an operator changes it or the configuration."""

    def __init__(self, table: str, message: str, remedy: str) -> None:
        super().__init__(f"table {table}: {message}. To fix it: {remedy}")
        self.finding = Finding(f"table {table}", "error", message, remedy)


class Plan:
    """The columns and queries for a table as it is now.

    Attributes:
        emitted: The columns of a record.
        key: The columns of its key.
        order: The cursor and the key.
        event_time: The column with its event time, if any.
        selected: The columns of a fetched row: `emitted`, then the others.

    Raises:
        UnusableTable: The table does not suit the configuration.
    """

    def __init__(self, config: SourceSettings, session: Session, table: Table | None) -> None:
        if table is None:
            raise UnusableTable(config.table, "it does not exist", "create it, or correct table")
        self._config, self._session, self._table = config, session, table
        if not table.key:
            remedy = session.index_statement(config.table, ["COLUMN"], unique=True)
            message = "it has no primary key, and no unique index on NOT NULL columns"
            raise UnusableTable(config.table, message, remedy)
        self.emitted = list(map(self._column, config.columns or table.columns))
        self.key = list(map(self._column, table.key))
        cursor = [self._cursor(config.cursor)] if config.cursor else []
        self.order = list(dict.fromkeys([*cursor, *self.key]))
        self.event_time = self._event_time(config.event_time) if config.event_time else None
        needed = [*self.emitted, *self.order, *filter(None, [self.event_time])]
        self.selected = list(dict.fromkeys(needed))
        for column in self.order:
            if not column.is_sortable or (column.kind == "float" and column.bits == 32):
                message = f"rows cannot be paged by column {column.name!r} ({column.declared})"
                raise UnusableTable(config.table, message, "use another cursor or primary key")

    def ceiling(self) -> Any:
        """Return the greatest settled cursor value, at which a poll ends, or None without rows."""
        column, settle_ms = self.order[0], self._config.settle_ms
        sql = self._sql(column)
        finding = f"SELECT 1 FROM {self._table.sql} AS t WHERE {sql} IS NULL LIMIT 1"
        if column.is_nullable and self._session.query(finding):
            raise self.null_key()
        condition = f"{sql} IS NOT NULL"
        if settle_ms:
            condition = self._session.is_settled(column, sql, settle_ms / 1000)
        rows = self._session.query(
            f"SELECT {self._session.selected(column, sql)} FROM {self._table.sql} AS t"
            f" WHERE {condition} ORDER BY {sql} DESC LIMIT 1"
        )
        return rows[0][0] if rows else None

    def page(self, after: Place | None, ceiling: Any) -> Sequence[Sequence[Any]]:
        """Return the next rows, up to a cursor value."""
        values: list[object] = []
        first = self.order[0]
        limit = f"{self._sql(first)} <= {self._session.bound(first, ceiling, values)}"
        return self._fetch([limit], after, values)

    def window(self, after: Place | None, latest: Place) -> Sequence[Sequence[Any]]:
        """Return the next rows of the lookback window that ends with the row at `latest`."""
        values: list[object] = []
        session, first = self._session, self.order[0]
        seconds, sql = (self._config.lookback_ms or 0) / 1000, self._sql(first)
        conditions = [
            session.is_within(sql, session.bound(first, latest[0], values), seconds),
            f"{sql} <= {session.bound(first, latest[0], values)}",
            f"NOT {follows(self._session, self.order, latest, values)}",
        ]
        return self._fetch(conditions, after, values)

    def null_key(self) -> UnusableTable:
        """Return the error for a null in the primary key, which SQLite allows."""
        message = "a row has a null in its primary key"
        return UnusableTable(self._config.table, message, "correct or delete that row")

    def _fetch(
        self, conditions: list[str], after: Place | None, values: list[object]
    ) -> Sequence[Sequence[Any]]:
        if after is not None:
            conditions.append(follows(self._session, self.order, after, values))
        selected = ", ".join(self._session.selected(one, self._sql(one)) for one in self.selected)
        return self._session.query(
            f"SELECT {selected} FROM {self._table.sql} AS t WHERE {' AND '.join(conditions)}"
            f" ORDER BY {', '.join(map(self._sql, self.order))} LIMIT {self._config.batch_size}",
            values,
        )

    def _sql(self, column: Column) -> str:
        """Without the table's alias, ORDER BY would sort by the selected text of that name."""
        return f"t.{self._session.quote(column.name)}"

    def _column(self, name: str) -> Column:
        if (found := spelling(name, self._table.columns)) is None:
            remedy = f"use one of {', '.join(self._table.columns):.300}"
            raise UnusableTable(self._config.table, f"it has no column {name!r}", remedy)
        return self._table.columns[found]

    def _cursor(self, name: str) -> Column:
        config, column = self._config, self._column(name)
        if column.is_nullable and column not in self.key:
            message = f"the cursor {name!r} allows nulls, and rows with a null would never be read"
            remedy = self._session.not_null_remedy(self._table, column)
            raise UnusableTable(config.table, message, remedy)
        is_time = column.kind.startswith("timestamp") or self._may_hold_times(column)
        if (config.settle_ms or config.lookback_ms) and not is_time:
            message = f"settle and lookback need a timestamp, but {name!r} is {column.declared}"
            raise UnusableTable(config.table, message, "remove them, or use another cursor")
        return column

    def _event_time(self, name: str) -> Column:
        column = self._column(name)
        is_loose = self._session.is_loosely_typed and column.kind == "timestamp"
        if not (column.kind in ("timestamptz", "date", "text", "any") or is_loose):
            message = f"the event time {name!r} is {column.declared}, which has no time zone"
            remedy = "use another column, or set the event time with connector/map"
            raise UnusableTable(self._config.table, message, remedy)
        return column

    def _may_hold_times(self, column: Column) -> bool:
        return self._session.is_loosely_typed and column.kind in ("text", "any")


def follows(session: Session, order: Sequence[Column], place: Place, values: list[object]) -> str:
    """Return the condition that a row of the table `t` sorts after a place."""
    names = [f"t.{session.quote(one.name)}" for one in order]

    def bound(at: int) -> str:
        return session.bound(order[at], place[at], values)

    if session.compares_rows:
        return f"(({', '.join(names)}) > ({', '.join(map(bound, range(len(names))))}))"
    start = f"{names[0]} >= {bound(0)}"
    cases = [
        " AND ".join(f"{names[at]} {'=>'[at == last]} {bound(at)}" for at in range(last + 1))
        for last in range(len(names))
    ]
    return f"({start} AND ({' OR '.join(cases)}))"
