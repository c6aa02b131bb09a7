"""Flatten output records into named fields whose values can be compared as strings."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from conveyor_operations.table_records import rows_of
from conveyor_sdk.wire.record_pb2 import Record

Path = tuple[str | int, ...]
Fields = dict[Path, str]
"""Each value as JSON text. The names of metadata start with `@`."""

PAYLOAD = "@payload"


class UnreadableTableError(Exception):
    """The table is invalid, or pyarrow is not installed."""


class _Number(str):
    """A JSON number as it was written, so that no digit is lost."""

    __slots__ = ()


def path_name(path: Path, *, indexes: bool = True) -> str:
    """Format a path as `items[0].price`, or as `items.price` without indexes."""
    parts = [
        f".{one}" if isinstance(one, str) else f"[{one}]"
        for one in path
        if indexes or isinstance(one, str)
    ]
    return "".join(parts).removeprefix(".")


def rows_in(record: Record, route: str) -> list[Fields]:
    """Return the fields of a record, or of each row of a table.

    Raises:
        UnreadableTableError: The record is a table that cannot be read.
    """
    rows = rows_of(record, record.table.rows) if record.HasField("table") else [record]
    if rows is None:
        raise UnreadableTableError
    return [_fields(row, route) for row in rows]


def column_types(table: Record) -> Fields:
    """Return the Arrow type of each column of a table that `rows_in` has read."""
    from conveyor_sdk.tables import ipc  # noqa: PLC0415 - needs pyarrow

    return {("@schema", one.name): str(one.type) for one in ipc.decode(table.payload).schema}


def _fields(record: Record, route: str) -> Fields:
    try:
        value = json.loads(record.payload.decode(), parse_int=_Number, parse_float=_Number)
        found = dict(_leaves(value, () if isinstance(value, dict) else (PAYLOAD,)))
    except (ValueError, RecursionError):
        found = {(PAYLOAD,): repr(record.payload)}
    for path in [one for one in found if str(one[0]).startswith("@") and one[0] != PAYLOAD]:
        found[PAYLOAD, *path] = found.pop(path)  # Such as `@type` in JSON-LD.
    metadata: dict[str, Any] = {
        "@key": record.key,
        "@type": record.type,
        "@headers": dict(sorted(record.headers.items())),
        "@event_time": record.HasField("event_time") and _event_time(record),
        "@route": route,
    }
    return found | dict(_leaves({name: one for name, one in metadata.items() if one}, ()))


def _event_time(record: Record) -> str:
    try:
        return record.event_time.ToJsonString()
    except ValueError:
        return f"{record.event_time.seconds} s + {record.event_time.nanos} ns"


def _leaves(value: Any, path: Path) -> Iterator[tuple[Path, str]]:
    if isinstance(value, dict) and (value or not path):
        for name, one in value.items():
            yield from _leaves(one, (*path, name))
    elif isinstance(value, list) and value:
        for index, one in enumerate(value):
            yield from _leaves(one, (*path, index))
    elif isinstance(value, _Number):
        yield path, str(value)
    elif isinstance(value, bytes):
        yield path, repr(value)
    else:
        yield path, json.dumps(value, ensure_ascii=False)
