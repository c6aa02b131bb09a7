"""Converts the change records of one Delta table to the source rows of a merge."""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any, NamedTuple

import msgspec
import pyarrow as pa

from conveyor_connectors.shared import change_records
from conveyor_connectors.shared.change_records import SourceTable
from conveyor_connectors.shared.column_types import HEADER, parse_types
from conveyor_connectors.shared.sql.schema import column_of
from conveyor_sdk import Record
from conveyor_sdk.destinations import Rows

VERSION = "_conveyor_version"
DELETED = "_conveyor_deleted"
_BACKFILL = b"conveyor.backfill"
"""The key of a column's metadata with the value of the rows that are older than the column."""
_DECIMAL_DIGITS_MAX = 38
_TYPES = {
    "integer": pa.int64(),
    "float": pa.float64(),
    "boolean": pa.bool_(),
    "date": pa.date32(),
    "timestamp": pa.timestamp("us"),
    "timestamptz": pa.timestamp("us", "UTC"),
    "binary": pa.binary(),
}

_log = logging.getLogger("conveyor_connectors.delta")
_fields = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_types = lru_cache(maxsize=256)(parse_types)


class Change(NamedTuple):
    """A parsed change record. The row of a delete has only its key."""

    operation: str
    version: str
    source: SourceTable
    key: tuple[str, ...]
    types: Mapping[str, str]
    row: dict[str, Any]


def parse_change(record: Record[bytes], key: tuple[str, ...]) -> Change:
    """Parse a record, or raise `ValueError`. `key` replaces the source's key unless it is empty."""
    headers = record.headers
    operation = headers.get(change_records.OPERATION, "")
    version = headers.get(change_records.VERSION, "")
    if operation not in change_records.OPERATIONS or not version:
        raise ValueError(
            f"the record has no valid {change_records.OPERATION} and {change_records.VERSION} "
            "headers; mode: changes needs change records, and transforms must keep their headers"
        )
    source = change_records.parse_source(headers.get(change_records.SOURCE, ""))
    key, types = key or source.key, _types(headers.get(HEADER, ""))
    if operation in ("schema", "truncate"):
        return Change(operation, version, source, key, types, {})
    try:
        row = {name: _value(raw, types.get(name)) for name, raw in _fields(record.value).items()}
    except (ValueError, RecursionError) as error:
        raise ValueError(f"the record is not a JSON object: {error}") from None
    for name in change_records.parse_names(headers.get(change_records.JSON_NULLS, "[]")):
        if row.get(name, "") is None:
            row[name] = "null"
    for name in key:
        if row.get(name) is None or isinstance(row[name], dict | list):
            raise ValueError(
                f"the key column {name!r} is missing, null or nested; if it was renamed, set `key`"
            )
    if operation == "delete":
        row = {name: row[name] for name in key}
    return Change(operation, version, source, key, types, row)


def _value(raw: msgspec.Raw | bytes, kind: str | None) -> object:
    if kind == "json":
        text = bytes(raw).decode()
        return None if text == "null" else text
    value = msgspec.json.decode(raw)
    if kind == "float" and isinstance(value, str | int):  # NaN and the infinities are strings.
        with suppress(ValueError, OverflowError):
            return float(value)
    if kind and type(value) in (int, float) and kind.startswith("decimal"):
        return bytes(raw).decode()
    return value


def with_source_columns(stored: Sequence[pa.Field], changes: Sequence[Change]) -> list[pa.Field]:
    """Add the typed columns that a table lacks. A field that a transform dropped gets none."""
    fields = {one.name.lower(): one.with_nullable(True) for one in stored}
    for change in changes:
        for name in change.types if change.operation == "schema" else change.row:
            if name.lower() not in fields and (field := _new_field(name, change)) is not None:
                fields[name.lower()] = field
    return list(fields.values())


def _new_field(name: str, change: Change) -> pa.Field | None:
    if (column := column_of(name, change.types.get(name, ""))) is None:
        return None
    field = pa.field(name, _TYPES.get(column.kind, pa.string()))
    if column.precision and column.precision <= _DECIMAL_DIGITS_MAX:
        field = field.with_type(pa.decimal128(column.precision, column.scale))
    if name not in change.source.backfill:
        return field
    value = _value(msgspec.json.encode(change.source.backfill[name]), column.kind)
    try:
        Rows(pa, [field]).write({name: value})
    except ValueError as error:
        _log.warning(
            "table %s: older rows get null, not the default: %s", change.source.name, error
        )
        return field
    # Without the prefix, deltalake would parse the JSON and format it differently.
    return field.with_metadata({_BACKFILL: f"={json.dumps(value)}"})


def altered_column(fields: Sequence[pa.Field], changes: Sequence[Change]) -> str:
    """Describe a column that would silently convert values, such as the text `007` to 7."""
    stored = {one.name.lower(): one.type for one in fields}
    for name, kind in sorted({pair for one in changes for pair in one.types.items()}):
        held = stored.get(name.lower(), pa.null())
        parses_text = pa.types.is_decimal(held) or held == pa.binary()
        if (kind == "text" and parses_text) or (kind == "binary" and held == pa.string()):
            return f"column {name!r} is {held}, but {kind} in the source"
    return ""


def backfills(fields: Sequence[pa.Field]) -> dict[str, object]:
    """Return by column the value of the rows that are older than the column."""
    found = {one.name: (one.metadata or {}).get(_BACKFILL) for one in fields}
    return {name: json.loads(text[1:]) for name, text in found.items() if text}


def folded(
    rows: pa.Table, changes: Sequence[Change], key: Sequence[str]
) -> tuple[pa.Table, dict[str, str]]:
    """Fold the changes of each key into one row, because a merge allows only one match.

    A column that the last change omits gets its value from an earlier change. That change may be
    older than the stored row, so such a column is accompanied by the version of its value.

    Args:
        rows: A row for each change.
        changes: The changes, in the order of their versions.
        key: The key columns.

    Returns:
        The rows, and for each accompanied column the name of the column with its versions.
    """
    histories: dict[object, list[int]] = {}
    for index, values in enumerate(zip(*(rows[name].to_pylist() for name in key), strict=True)):
        histories.setdefault(values, []).append(index)
    lasts = [history[-1] for history in histories.values()]
    given = [{VERSION, DELETED, *map(str.lower, one.row)} for one in changes]
    columns, versions = {}, dict[str, str]()
    for name in rows.column_names:
        lower, chosen = name.lower(), lasts
        if not all(lower in given[at] for at in lasts):
            chosen = [
                next((at for at in reversed(history) if lower in given[at]), history[-1])
                for history in histories.values()
            ]
            versions[name] = f"{VERSION}_{len(versions)}"
            columns[versions[name]] = pa.array(
                [changes[at].version if lower in given[at] else None for at in chosen], pa.string()
            )
        columns[name] = rows[name].take(chosen)
    return pa.table(columns), versions
