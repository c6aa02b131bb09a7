"""Applies a source's `key=` and `event_time=` to a single record, as to a row of a table."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, date, datetime, time
from typing import Any

from conveyor_sdk.errors import CodecError
from conveyor_sdk.handlers.sources import Source
from conveyor_sdk.record import Record
from conveyor_sdk.values.codec import encode
from conveyor_sdk.values.json_forms import depicted


def with_row_fields(yielded: object, source: Source) -> Record[Any]:
    """Return a record with the metadata of a row. What a `Record` sets itself is kept.

    Raises:
        CodecError: The value lacks a column, or its event time is invalid.
    """
    record = yielded if isinstance(yielded, Record) else Record(yielded)
    key, event_time = record.key, record.event_time
    if source.key and not key:
        key = _key(_field(record.value, source.key, "key"))
    if source.event_time and event_time is None:
        event_time = _time(_field(record.value, source.event_time, "event_time"), source.event_time)
    return replace(record, key=key, event_time=event_time, type=record.type or source.name)


def _field(value: object, name: str, option: str) -> object:
    try:
        return value[name] if isinstance(value, Mapping) else getattr(value, name)
    except (KeyError, AttributeError):
        raise CodecError(
            f"the record has no field {name!r}; add it, yield Record(value, {option}=...), or "
            f"change {option}="
        ) from None


def _key(value: object) -> bytes:
    if value is None:
        return b""
    text = encode(value)
    is_quoted = text.startswith(b'"') and not isinstance(value, str | bytes)
    return str(json.loads(text)).encode() if is_quoted else text


def _time(value: object, name: str) -> datetime | None:
    moment = value
    if isinstance(value, str):
        try:
            moment = datetime.fromisoformat(value)
        except ValueError:
            moment = value
    elif isinstance(value, date) and not isinstance(value, datetime):
        moment = datetime.combine(value, time(), UTC)
    if moment is None or (isinstance(moment, datetime) and moment.utcoffset() is not None):
        return moment
    raise CodecError(
        f"field {name!r} cannot be the event time: {depicted(value)} is not a datetime or an "
        "ISO 8601 string with a time zone"
    )
