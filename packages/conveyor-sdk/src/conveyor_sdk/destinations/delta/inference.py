"""The type of a new Delta column: from a field's type hint, or else from its first value.

Scalars get the types that they have in Parquet objects (`parquet_rows.py`). Delta has no type for
a time of day or a duration, so those columns hold the JSON forms: a string, and seconds.
"""

from __future__ import annotations

import dataclasses
import typing
from collections import abc
from datetime import date, time, timedelta
from decimal import Decimal
from functools import lru_cache
from typing import Any
from uuid import UUID

import pyarrow as pa

from conveyor_sdk.destinations.delta.column_types import (
    Field,
    List,
    Map,
    Scalar,
    Struct,
    Type,
    scalar,
)
from conveyor_sdk.destinations.formats.parquet_rows import SMALL_INTEGER, scalar_types, typed
from conveyor_sdk.values.type_hints import field_hints, is_typed_dict, members_of

_SMALL_INTEGER = scalar(pa.int64())._replace(may_widen=True)
_HINTED = {
    int: _SMALL_INTEGER,
    bool: scalar(pa.bool_()),
    bytes: scalar(pa.binary()),
    date: scalar(pa.date32()),
    Decimal: scalar(scalar_types()["decimal"]),
    **dict.fromkeys((float, timedelta), scalar(pa.float64())),
    **dict.fromkeys((str, time, UUID), scalar(pa.string())),
}
"""`datetime` is missing: only a value tells whether the column has a time zone."""


def scalar_for(value: object, path: str) -> Scalar:
    """Return the type of a new column for one of `scalars.SCALARS`.

    Raises:
        ValueError: No column can hold the value unchanged.
    """
    if type(value) in (float, str, time):
        return _HINTED[type(value)]
    _, name = typed(value, path)
    return _SMALL_INTEGER if name == SMALL_INTEGER else scalar(scalar_types()[name])


@lru_cache(maxsize=1024)
def hinted_fields(kind: type) -> abc.Mapping[str, Field]:
    """Return the field types that a dataclass, a named tuple or a pydantic model declares."""
    found = _type_of(kind, ())
    return found.fields if isinstance(found, Struct) else {}


def _type_of(hint: Any, enclosing: tuple[type, ...]) -> Type:
    members = [one for one in members_of(hint) if one is not type(None)]
    if len(members) != 1:
        return None
    hint = members[0]
    kind, arguments = typing.get_origin(hint) or hint, typing.get_args(hint)
    if not isinstance(kind, type) or kind in enclosing:
        return None
    if kind in _HINTED:
        return _HINTED[kind]
    if (hints := _hints_of(kind, hint)) is not None:
        inside = (*enclosing, kind)
        return Struct({name: Field(_type_of(one, inside)) for name, one in hints.items()})
    if issubclass(kind, abc.Mapping):
        if len(arguments) != 2 or arguments[1] in (Any, object):
            return None  # values of several types need a struct
        key, item = (_type_of(one, enclosing) for one in arguments)
        return Map(key if isinstance(key, Scalar) else _HINTED[str], Field(item), is_fixed=False)
    if issubclass(kind, abc.Collection) and arguments and arguments[1:] in ((), (...,)):
        return List(Field(_type_of(arguments[0], enclosing)))
    return None


def _hints_of(kind: Any, hint: Any) -> abc.Mapping[str, Any] | None:
    if hasattr(kind, "model_fields"):
        return {name: one.annotation for name, one in kind.model_fields.items() if not one.exclude}
    if dataclasses.is_dataclass(kind):
        hints = field_hints(hint)
        return {one.name: hints.get(one.name, Any) for one in dataclasses.fields(kind)}
    if is_typed_dict(kind) or (issubclass(kind, tuple) and hasattr(kind, "_fields")):
        return field_hints(hint)
    return None
