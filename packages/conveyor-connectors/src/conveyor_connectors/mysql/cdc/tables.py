"""A captured table: its definition, its snapshot pages, and the records for its rows."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any

import msgspec

from conveyor_connectors.mysql.cdc.native_types import native_types
from conveyor_connectors.mysql.cdc.server import Server, from_utf8
from conveyor_connectors.shared.change_records import (
    JSON_NULLS,
    Operation,
    SourceTable,
    format_names,
    record_key,
)
from conveyor_connectors.shared.changes.snapshot import fetch_page
from conveyor_connectors.shared.sql.reading.plan import Place, UnusableTable
from conveyor_connectors.shared.sql.reading.records import FORMS
from conveyor_connectors.shared.sql.schema import Column, Table, name_parts
from conveyor_sdk import Record, Unreadable

_SPATIAL = re.compile(r"(multi)?(geom|point|linestring|polygon)")
_KINDS = {
    **dict.fromkeys(("enum", "set", "inet4", "inet6", "char"), "text"),
    **{"tinyint": "integer", "datetime": "timestamp"},
}
"""The binlog has neither the display width that marks a boolean, nor a column's comment."""
_JSON_NULL = msgspec.Raw(b"null")
_encode = msgspec.json.Encoder().encode


class CapturedTable:
    """A table of the configuration.

    Attributes:
        place: Its database and its name.
        columns: Its columns in the catalog, which may be ahead of the binlog position.
        key: Its key in the catalog.
    """

    def __init__(self, name: str, server: Server) -> None:
        self.name, self._server = name, server
        database, table = map(server.folded, [server.database, *name_parts(name)][-2:])
        self.place = database, table
        self.refresh()

    def refresh(self) -> None:
        """Read the definition, or raise `UnusableTable`."""
        table = self._server.session.describe(self.name)
        if table is None:
            raise UnusableTable(self.name, "it does not exist", "create it, or correct tables")
        if not table.key:
            remedy = f"ALTER TABLE {table.sql} ADD PRIMARY KEY (...);"
            raise UnusableTable(self.name, "it has no primary key on whole columns", remedy)
        self._table: Table = table
        self.key = table.key
        self.columns = {name: self._captured(one) for name, one in table.columns.items()}
        described = self._server.query(f"SHOW FULL COLUMNS FROM {table.sql}")
        self._native = native_types(table, {row[0]: row[2] for row in described})

    def page(self, after: Place | None, rows: int) -> list[tuple[list[Any], Place]]:
        """Return the rows that follow a key, each with its own key."""
        key = [  # An ENUM or a SET sorts by its number.
            replace(one, kind="integer") if one.declared.startswith(("enum", "set")) else one
            for one in map(self.columns.__getitem__, self.key)
        ]
        session, columns = self._server.session, [*self.columns.values(), *key]
        selected = [
            sql if one.kind == "json" else session.selected(one, sql)
            for one in columns
            for sql in [f"t.{session.quote(one.name)}"]
        ]
        with self._server.undecoded():
            found = fetch_page(session, self._table.sql, selected, key=key, after=after, rows=rows)
        texts = [at for at, one in enumerate(columns) if one.kind != "binary"]
        page: list[tuple[list[Any], Place]] = []
        for row in map(list, found):
            for at in texts:
                if type(row[at]) is bytes:
                    row[at] = from_utf8(row[at])
            page.append((row[: -len(key)], row[-len(key) :]))
        return page

    def records(self, logged: Sequence[Column] = (), key: tuple[str, ...] = ()) -> Records:
        """Return the converter for rows with logged columns, by default those of the catalog."""
        columns = logged or list(self.columns.values())
        if self._table.is_unique(key) and {one.name for one in columns}.issuperset(self.key):
            key = self.key  # Without a primary key, the server may choose another unique index.
        native = {
            one.name: "json" if one.kind == "json" else self._native[one.name]
            for one in columns
            if (current := self.columns.get(one.name))
            and current.portable_type == one.portable_type
        }
        return Records(
            SourceTable("mysql", self.place[0], *self.place, key or self.key, native), columns
        )

    def _captured(self, column: Column) -> Column:
        base, *sizes = re.split(r"[ ()]", column.declared)
        kind = "binary" if _SPATIAL.match(base) else _KINDS.get(base, column.kind)
        # A comment marks compressed columns, and times in the format of MariaDB 5.3.
        if kind == "other" or column.declared.endswith("*/"):
            message = f"column {column.name!r} has the unsupported type {column.declared}"
            raise UnusableTable(self.name, message, "change the type, or use connector/mysql")
        if base == "longtext" and not self._server.is_mariadb:
            kind = "text"
        return replace(column, kind=kind, bits=int(sizes[0]) if base == "bit" else column.bits)


class Records:
    """Converts rows with the same columns, whether from a snapshot or from the binlog."""

    def __init__(self, source: SourceTable, columns: Sequence[Column]) -> None:
        self._table, self._names = source.name, [one.name for one in columns]
        self._headers = source.headers({one.name: one.portable_type for one in columns})
        kinds = {one.name: one.portable_type.partition("(")[0] for one in columns}
        plain = ("text", "uuid", "integer", "float", "binary")
        self._forms = [(name, FORMS[kind]) for name, kind in kinds.items() if kind not in plain]
        self._documents = [name for name, kind in kinds.items() if kind == "json"]
        self._key = list(map(self._names.index, source.key))

    def has_new_key(self, before: Sequence[Any], after: Sequence[Any]) -> bool:
        """Return whether an update has changed the key."""
        return any(before[at] != after[at] for at in self._key)

    def notice(self, operation: Operation, headers: dict[str, str]) -> Record[bytes]:
        """Return a record about the whole table."""
        return Record(b"{}", headers=self._headers[operation] | headers)

    def of(
        self,
        operation: Operation,
        row: Sequence[Any],
        headers: dict[str, str],
        time: datetime | None = None,
    ) -> Record[bytes] | Unreadable:
        """Return a row's record, or its dead letter."""
        value, values, bad = self.encode(row)
        headers = self._headers[operation] | headers
        if nulls := [one for one in self._documents if values[one] == _JSON_NULL]:
            headers[JSON_NULLS] = format_names(nulls)
        key = [values[self._names[at]] for at in self._key]
        record = Record(value, key=record_key(key), headers=headers, event_time=time)
        if not bad or operation == "delete":
            return record
        problem = f"column {bad[0]!r} has invalid Unicode or JSON. Correct the row"
        return Unreadable(record, f"table {self._table}, key {key!r:.100}: {problem}")

    def encode(self, row: Sequence[Any]) -> tuple[bytes, dict[str, Any], list[str]]:
        """Return a row's JSON, its values by column, and the columns whose values are invalid."""
        values = dict(zip(self._names, row, strict=True))
        bad = []
        for name, form in self._forms:
            try:
                values[name] = None if values[name] is None else form(values[name])
            except ValueError:  # A zero date or a long TIME stays as the server prints it.
                bad += [name] * (name in self._documents)
        try:
            value = _encode(values)
        except UnicodeError:
            for name, text in values.items():
                if isinstance(text, str) and re.search(r"[\ud800-\udfff]", text):
                    values[name] = json.dumps(text)[1:-1]
                    bad.append(name)
            value = _encode(values)
        return value, values, bad
