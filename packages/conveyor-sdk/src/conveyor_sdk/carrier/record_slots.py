"""Sets the attributes of a `Record`, which is frozen.

Cython compiles this file as `_record_slots`. There `_assign` is the C function behind
`object.__setattr__`, which is three times as fast. `native.py` selects the version.
"""

from __future__ import annotations

from typing import Any

# mypy: disable-error-code="name-defined"
# ruff: noqa: F821
globals()["_assign"] = object.__setattr__  # `_record_slots.pxd` declares the same name.


def fill(  # noqa: PLR0917 - one for each field
    record: object,
    value: object,
    key: object,
    kind: object,
    headers: object,
    event_time: object,
    route: object,
) -> None:
    """Set all attributes of a record."""
    _assign(record, "value", value)
    _assign(record, "key", key)
    _assign(record, "type", kind)
    _assign(record, "headers", headers)
    _assign(record, "event_time", event_time)
    _assign(record, "route", route)


def assembled(record_class: type[Any], values: list[object], fields: list[Any]) -> list[Any]:
    """Return a record for each value, with the key, type, headers and event time in `fields`."""
    if len(values) != len(fields):
        raise ValueError("values and fields have different lengths")
    new, records = object.__new__, []
    for place in range(len(values)):
        key, kind, headers, event_time = fields[place]
        record = new(record_class)
        fill(record, values[place], key, kind, headers, event_time, "")
        records.append(record)
    return records
