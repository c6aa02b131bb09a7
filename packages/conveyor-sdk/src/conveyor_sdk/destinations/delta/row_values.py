"""Fits a row to the columns of a Delta table: converts its values, and extends the types.

Each function returns a copy of the value that pyarrow stores unchanged, and the type that holds it.
That is the very type that it was given, unless the value has introduced a field.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from decimal import Decimal
from typing import Any

import pyarrow as pa

from conveyor_sdk.destinations.delta.column_types import (
    Field,
    List,
    Map,
    Scalar,
    Struct,
    Type,
    arrow_field,
)
from conveyor_sdk.destinations.delta.inference import hinted_fields, scalar_for
from conveyor_sdk.destinations.delta.scalars import SCALARS
from conveyor_sdk.destinations.formats.parquet_rows import simpler
from conveyor_sdk.values.json_forms import depicted, form_of, kind_name

DEPTH_MAX = 24
"""The maximum nesting of a new column. Readers cannot parse a much deeper schema."""

_EMPTY = Struct({})
_INVALID_IN_NAME = re.compile(r"[\x00\ud800-\udfff]")
_NAMES = {Struct: "struct", List: "list", Map: "map"}


def fit_row(columns: Struct, row: object) -> tuple[dict[str, Any], Struct]:
    """Return the values of a row by column name, and the columns.

    Raises:
        ValueError: It is not a row, or a value does not fit its column.
    """
    if type(row) is dict and row:
        return _struct(columns, row, dict, ())
    fields = _plain(row, "")
    if isinstance(fields, tuple) and hasattr(fields, "_asdict"):
        fields = fields._asdict()
    if not isinstance(fields, Mapping):
        raise ValueError(
            f"a row must be a dictionary, a dataclass or a pydantic model, not {kind_name(row)}"
        )
    if not fields:
        raise ValueError("a row needs at least one column")
    return _struct(columns, fields, type(row), ())


def fit_value(field: Field, given: object, column: str) -> tuple[Any, Field]:
    """Like `fit_row`, for one value of a column."""
    return _field(field, given, (column,))


def column_name(columns: Struct, name: str) -> str:
    """Return the spelling of a name among the columns, or raise `ValueError` if it is invalid."""
    return _name(columns, name, ())


def _plain(value: Any, path: str) -> Any:
    """Return None, one of `SCALARS`, a mapping, a list or a tuple."""
    while not (
        value is None or type(value) in SCALARS or isinstance(value, Mapping | list | tuple)
    ):
        value = form_of(value) if type(value) is timedelta else simpler(value, path)
    return value


def _field(field: Field, given: object, path: tuple[str, ...]) -> tuple[Any, Field]:
    value, kind = _value(field.type, given, path)
    if value is None and not (field.nullable or field.is_generated):
        raise _null(path)
    return value, field if kind is field.type else field._replace(type=kind)


def _value(kind: Type, given: object, path: tuple[str, ...]) -> tuple[Any, Type]:
    if type(given) is dict and type(kind) is Struct:
        return _struct(kind, given, dict, path)
    if type(given) is list and type(kind) is List:
        return _list(kind, given, path)
    value: Any = given if type(given) in SCALARS else _plain(given, _shown(path))
    if value is None or _is_missing(kind, value):
        return None, kind
    if type(value) in SCALARS:
        if kind is None or isinstance(kind, Scalar):
            return _scalar(kind, value, path)
    elif kind is None and len(path) > DEPTH_MAX:
        raise ValueError(f"column {path[0]!r} is nested more than {DEPTH_MAX} levels deep")
    elif isinstance(kind, Map):
        return _map(kind, value, path)
    elif kind is None or isinstance(kind, Struct):
        if isinstance(value, Mapping) or hasattr(value, "_asdict"):
            fields = value if isinstance(value, Mapping) else value._asdict()
            return _struct(kind or _EMPTY, fields, type(given), path)
        if kind is None:
            return _list(List(Field()), value, path)
    elif isinstance(kind, List) and not isinstance(value, Mapping):
        return _list(kind, value, path)
    raise _misfit(kind, value, path, f"is {kind_name(value)}. Convert it in the handler")


def _is_missing(kind: Type, value: object) -> bool:
    """Whether the value is pandas' NaN for a missing value, unless the column holds floats."""
    if type(value) is not float or not math.isnan(value):
        return False
    return not (isinstance(kind, Scalar) and pa.types.is_floating(kind.arrow))


def _scalar(kind: Scalar | None, value: Any, path: tuple[str, ...]) -> tuple[Any, Scalar]:
    if kind is None or (kind.may_widen and type(value) in (int, float, Decimal)):
        inferred = scalar_for(value, _shown(path))
        kind = kind if kind and inferred.may_widen else inferred
    try:
        return kind.convert(value), kind
    except ValueError as error:
        raise _misfit(kind, value, path, str(error)) from None


def _list(kind: List, values: Sequence[object], path: tuple[str, ...]) -> tuple[list[Any], List]:
    plain = kind.item.type
    if type(plain) is Scalar and not plain.may_widen and SCALARS.issuperset(map(type, values)):
        try:  # the fast path, as in `_struct`
            return list(map(plain.convert, values)), kind
        except ValueError:
            pass
    item, items, path = kind.item, [], (*path, "[]")
    for one in values:
        value, item = _field(item, one, path)
        items.append(value)
    return items, kind if item is kind.item else List(item)


def _map(kind: Map, value: Any, path: tuple[str, ...]) -> tuple[list[Any], Map]:
    pairs = value.items() if isinstance(value, Mapping) else value
    item, entries = kind.item, {}
    for pair in pairs:
        if not isinstance(pair, list | tuple) or len(pair) != 2:
            raise _misfit(kind, value, path, "is neither a dictionary nor a list of pairs")
        key = _key(kind.key, pair[0], (*path, "<key>"))
        if key in entries:
            raise _misfit(kind, value, path, f"has the key {depicted(key)} twice")
        entries[key], item = _field(item, pair[1], (*path, "<value>"))
    if item is not kind.item:
        if not kind.is_fixed:
            kind = kind._replace(item=item)
        elif arrow_field("", item) != arrow_field("", kind.item):
            raise _misfit(kind, value, path, "has a new field, which a map's values cannot gain")
    return list(entries.items()), kind


def _key(kind: Scalar, key: Any, path: tuple[str, ...]) -> object:
    """Convert a key of a map. In JSON every key is a string, including a number."""
    if type(key) is str and pa.types.is_integer(kind.arrow):
        with suppress(ValueError):
            key = int(key) if str(int(key)) == key else key
    elif type(key) is int and pa.types.is_string(kind.arrow):
        key = str(key)
    return _field(Field(kind._replace(may_widen=False), nullable=False), key, path)[0]


def _struct(
    kind: Struct, given: Mapping[Any, object], origin: type, path: tuple[str, ...]
) -> tuple[dict[str, Any], Struct]:
    values: dict[str, Any] = {}
    converters = kind.converters
    for key, one in given.items():
        # The fast path. Whatever it does not settle is examined again below.
        if type(one) in SCALARS and key not in values and (convert := converters.get(key)):
            try:
                values[key] = convert(one)
                continue
            except ValueError:
                pass
        name = key if key in kind.fields and type(key) is str else _name(kind, key, path)
        if name in values:
            raise ValueError(
                f"the row has column {_shown((*path, name))!r} twice; column names ignore case"
            )
        if (known := kind.fields.get(name)) and known.type is not None:
            values[name], field = _field(known, one, (*path, name))
        else:
            values[name], field = _new_field(hinted_fields(origin).get(name), one, (*path, name))
        if field is not known and field != known:
            kind = Struct({**kind.fields, name: field})
            converters = {}  # they are stale, and rebuilding them for each field is quadratic
    for name in kind.required:
        if name not in values:
            raise _null((*path, name))
    return values, kind


def _name(kind: Struct, key: object, path: tuple[str, ...]) -> str:
    name = str(_plain(key, _shown(path)))
    if name in kind.fields:
        return name
    if _INVALID_IN_NAME.search(name):
        raise ValueError(f"{depicted(key)} is not a valid column name. Rename or remove it")
    return kind.spellings.get(name.lower(), name)


def _new_field(hinted: Field | None, value: object, path: tuple[str, ...]) -> tuple[Any, Field]:
    if hinted is not None:
        with suppress(ValueError):  # nothing checks the values of a dataclass against its hints
            return _field(hinted, value, path)
    return _field(Field(), value, path)


def _shown(path: tuple[str, ...]) -> str:
    return ".".join(path).replace(".[]", "[]")


def _null(path: tuple[str, ...]) -> ValueError:
    return ValueError(f"column {_shown(path)!r} is NOT NULL, and the row has no value for it")


def _misfit(kind: Type, value: object, path: tuple[str, ...], reason: str) -> ValueError:
    name = kind.arrow if isinstance(kind, Scalar) else _NAMES[type(kind)]
    return ValueError(f"column {_shown(path)!r} holds {name}: {depicted(value):.200} {reason}")
