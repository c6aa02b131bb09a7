"""The key and the event time of each row, from the columns that a table declares for them."""

from __future__ import annotations

import json
from typing import NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from conveyor_sdk.errors import CodecError
from conveyor_sdk.tables.json_texts import flat, is_bytes, is_text, texts

KEY = pa.large_binary()
EVENT_TIME = pa.timestamp("us", "UTC")
_LOST_TIME = b"conveyor.lost_event_time"


class Columns(NamedTuple):
    """The names of the columns with each row's key and event time. Empty if there is none."""

    key: str = ""
    event_time: str = ""


def column_of(table: pa.Table, name: str, option: str) -> pa.Array:
    """Return the column that the option `option`, such as `key`, names.

    Raises:
        CodecError: The table has no such column.
    """
    if name not in table.schema.names:
        raise CodecError(
            f"the table has no column {name!r}, only {table.schema.names}; add the column, or "
            f"change {option}="
        )
    return flat(table[name])


def lost_time(table: pa.Table) -> str:
    """Return the name of the transform that dropped the rows' own event times, if one did."""
    name: bytes = (table.schema.metadata or {}).get(_LOST_TIME, b"")
    return name.decode(errors="replace")


def with_lost_time(table: pa.Table, transform: str) -> pa.Table:
    """Set the result of `lost_time`, which travels in the schema's metadata."""
    if lost_time(table) == transform:
        return table
    metadata = {**(table.schema.metadata or {}), _LOST_TIME: transform.encode()}
    return table.replace_schema_metadata(metadata)


def row_keys(table: pa.Table, name: str) -> pa.Array:
    """Return each row's key; see `encoded_keys`.

    Raises:
        CodecError: The column is missing.
    """
    return encoded_keys(column_of(table, name, "key"))


def encoded_keys(values: pa.Array) -> pa.Array:
    """Encode values as record keys.

    Binary values are unchanged, strings are UTF-8, and null is the empty key. Any other value is
    its JSON text, without quotes if that is a string.
    """
    kind = values.type
    if pa.types.is_integer(kind):
        values = values.cast(pa.large_string())
    elif not (is_text(kind) or is_bytes(kind)):
        found = texts(values, lenient=True).fill_null("null").to_pylist()
        values = pa.array(list(map(_unquoted, found)), pa.large_string())
    return values.cast(KEY).fill_null(b"")


def _unquoted(text: str) -> str:
    return str(json.loads(text)) if text[0] == '"' else "" if text == "null" else text


def row_times(table: pa.Table, name: str) -> pa.Array:
    """Return each row's event time in microseconds, UTC. A row without one has null.

    The column holds timestamps with a time zone, ISO 8601 strings with an offset, or dates, which
    begin at midnight UTC.

    Raises:
        CodecError: The column is missing or does not hold times.
    """
    values = column_of(table, name, "event_time")
    kind = values.type
    if pa.types.is_timestamp(kind) and kind.tz is None:
        raise CodecError(
            f"column {name!r} cannot be the event time, because it has no time zone; add one, as "
            f'in pyarrow.compute.assume_timezone(table["{name}"], "UTC")'
        )
    try:
        if pa.types.is_timestamp(kind) and kind.unit == "ns":
            utc = values.cast(pa.timestamp("ns"))
            return pc.floor_temporal(utc, unit="microsecond").cast(EVENT_TIME)
        if pa.types.is_timestamp(kind) or pa.types.is_date(kind) or pa.types.is_null(kind):
            return values.cast(EVENT_TIME)
        if is_text(kind):
            return _parsed(values)
        why = f"it has type {kind}"
    except pa.ArrowInvalid as error:
        why = str(error).partition(". If these")[0]
    raise CodecError(
        f"column {name!r} cannot be the event time: {why}. Convert it to a timestamp with a time "
        "zone, or change event_time="
    )


def _parsed(strings: pa.Array) -> pa.Array:
    try:
        return strings.cast(EVENT_TIME)
    except pa.ArrowInvalid:  # Arrow rejects digits after the microseconds.
        return pc.replace_substring_regex(strings, r"(\.\d{6})\d+", r"\1").cast(EVENT_TIME)
