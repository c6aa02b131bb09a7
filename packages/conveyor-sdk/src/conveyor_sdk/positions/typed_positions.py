"""Positions that plain JSON cannot hold, such as `(updated_at, id)`, as JSON with type tags.

No type hint describes `resume`, so the stored form names the types: `{"datetime": "2026-..."}`.
Every JSON object in it is such a tag.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

from conveyor_sdk.values.json_forms import form_of, is_null, kind_name
from conveyor_sdk.values.numeric_forms import numeric_form_for
from conveyor_sdk.values.typed_scalars import conversion_for

_SCALARS = {one.__name__: one for one in (datetime, date, time, timedelta, Decimal, UUID, bytes)}
_LIBRARIES = {"Timestamp": "pandas", "datetime64": "numpy"}


def tagged(value: Any) -> object:
    """Return the JSON value that `restored` turns back into `value`.

    Raises:
        TypeError: The value has no tagged form.
    """
    kind: type = type(value)
    if isinstance(value, str | int | float | None):
        return value
    if isinstance(value, list):
        return list(map(tagged, value))
    if isinstance(value, tuple):
        return {"tuple": list(map(tagged, value))}
    if isinstance(value, dict):
        return {"dict": [[tagged(key), tagged(item)] for key, item in value.items()]}
    if is_null(value):
        raise TypeError(f"{value} is a missing value")
    if isinstance(value, datetime) and isinstance(value.tzinfo, ZoneInfo) and value.tzinfo.key:
        return {"zoned": [_scalar(value), value.tzinfo.key]}
    if numeric_form_for(kind) and getattr(value, "ndim", 1) == 0 and value.dtype.kind in "biuf":
        return value.item()
    return _scalar(value)


def _scalar(value: object) -> object:
    for kind in type(value).__mro__:
        if _SCALARS.get(kind.__name__) is kind or (
            _LIBRARIES.get(kind.__name__) == kind.__module__.partition(".")[0]
        ):
            return {kind.__name__: form_of(value)}
    raise TypeError(f"{kind_name(value)} cannot be part of a position")


def restored(value: Any) -> Any:
    """Return the position for a JSON value from `tagged`."""
    if isinstance(value, list):
        return list(map(restored, value))
    if not isinstance(value, dict):
        return value
    ((tag, form),) = value.items()
    if tag in _COMPOSITES:
        return _COMPOSITES[tag](restored(form))
    kind = _SCALARS.get(tag) or getattr(importlib.import_module(_LIBRARIES[tag]), tag)
    convert = conversion_for(kind)
    assert convert is not None
    return convert(form)


def _zoned(parts: list[Any]) -> datetime:
    moment, zone = parts
    if not isinstance(moment, datetime):
        raise TypeError(f"{kind_name(moment)} has no time zone")
    return moment.astimezone(ZoneInfo(zone))


_COMPOSITES: dict[str, Callable[[Any], object]] = {"tuple": tuple, "dict": dict, "zoned": _zoned}
