"""Converts rows in PostgreSQL's text format to change records, for the snapshot and the stream."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Any

import msgspec

from conveyor_connectors.postgres.cdc.catalog import CapturedTable, TableColumn, built_in_types
from conveyor_connectors.postgres.cdc.pgoutput import UNCHANGED, Attribute
from conveyor_connectors.shared import change_records
from conveyor_connectors.shared.change_records import VERSION, Operation, format_names, record_key
from conveyor_connectors.shared.sql.dialect import Session
from conveyor_connectors.shared.sql.schema import Column
from conveyor_sdk import Record
from conveyor_sdk.record import assembled

TEXT_SETTINGS = (
    "DateStyle = ISO",
    "IntervalStyle = postgres",
    "TimeZone = 'UTC'",
    "bytea_output = hex",
    "extra_float_digits = 3",
)
"""The settings on which the text of a value depends."""
_KINDS = {
    **dict.fromkeys(("smallint", "integer", "bigint"), "integer"),
    **dict.fromkeys(("real", "double precision"), "float"),
    **{name: name for name in ("boolean", "date", "json", "uuid")},
    **{"numeric": "decimal", "bytea": "binary", "jsonb": "json"},
    "time without time zone": "time",
    "timestamp without time zone": "timestamp",
    "timestamp with time zone": "timestamptz",
}
_JSON_NULL = msgspec.Raw(b"null")
_encode = msgspec.json.Encoder().encode


def _timestamp(text: str) -> str:
    try:
        return datetime.fromisoformat(text).isoformat()
    except ValueError:  # It is infinite, or outside the years 1 to 9999.
        return text


def _json(text: str) -> msgspec.Raw:
    """Keep the text, so that numbers keep their digits. A record must fit in a JSON line."""
    text = text.strip().replace("\n", " ").replace("\r", " ")
    return _JSON_NULL if text == "null" else msgspec.Raw(text)


_FORMS: dict[str, Callable[[str], object]] = {
    "integer": int,
    "float": lambda text: float(text) if text[-1].isdigit() else text,
    "boolean": "t".__eq__,
    "binary": lambda text: bytes.fromhex(text[2:]),
    "timestamp": _timestamp,
    "timestamptz": _timestamp,
    "json": _json,
}


def as_text(session: Session, name: str) -> str:
    """Return SQL for a column of `t` as the stream has it. A cast would trim `char(n)`."""
    column = f"t.{session.quote(name)}"
    return f"CASE WHEN num_nulls({column}) = 0 THEN concat({column}) END"


def _portable_type(native: str) -> str:
    kind = _KINDS.get(re.sub(r"\(.*\)", "", native), "text")
    digits = re.fullmatch(r"numeric\((\d+),(\d+)\)", native)
    return (
        Column("", kind, native, int(digits[1]), int(digits[2])).portable_type if digits else kind
    )


class Shape:
    """The records of a table with certain columns.

    Attributes:
        table: The table as it is now, which may have other columns.
        names: The names of the columns.
        key_places: The indexes of the key's columns.
    """

    def __init__(
        self,
        session: Session,
        database: str,
        table: CapturedTable,
        columns: Sequence[Attribute | TableColumn],
    ) -> None:
        self.table, self._key = table, table.key
        self.names = [one.name for one in columns]
        self.key_places = [self.names.index(name) for name in table.key]
        oids = {one.name: one.type_oid for one in columns}
        found = built_in_types(session, list(oids.values()), [one.modifier for one in columns])
        native = {name: text for name, text in zip(self.names, found, strict=True) if text}
        types = {name: _portable_type(native.get(name, "")) for name in self.names}
        self._forms = [(name, _FORMS[kind]) for name, kind in types.items() if kind in _FORMS]
        self._json = [name for name, kind in types.items() if kind == "json"]
        backfill = {
            one.name: _FORMS.get(types[one.name], str)(one.missing)
            for one in table.columns
            if one.missing is not None and oids.get(one.name) == one.type_oid
        }
        self._headers = change_records.SourceTable(
            "postgres", database, table.schema, table.name, table.key, native, backfill
        ).headers(types)

    def record(
        self,
        operation: Operation,
        values: Sequence[Any],
        headers: dict[str, str],
        time: datetime | None = None,
    ) -> Record[bytes]:
        """Return a row's record, without the values that are `UNCHANGED`."""
        headers = self._headers[operation] | headers
        row = dict(zip(self.names, values, strict=True))
        if UNCHANGED in values:
            omitted = [name for name, value in row.items() if value is UNCHANGED]
            for name in omitted:
                del row[name]
            if operation != "delete":
                headers[change_records.OMITTED] = format_names(omitted)
        for name, form in self._forms:
            if (text := row.get(name)) is not None:
                row[name] = form(text)
        if self._json and (nulls := [name for name in self._json if row.get(name) is _JSON_NULL]):
            headers[change_records.JSON_NULLS] = format_names(nulls)
        names = self._key
        key = record_key((row[names[0]],) if len(names) == 1 else [row[one] for one in names])
        return assembled(_encode(row), (key, "", headers, time))

    def notice(
        self, operation: Operation, version: str, time: datetime | None = None
    ) -> Record[bytes]:
        """Return a record about the whole table."""
        return Record(b"{}", headers=self._headers[operation] | {VERSION: version}, event_time=time)
