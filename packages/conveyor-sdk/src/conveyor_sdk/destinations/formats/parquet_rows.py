"""Rows as a Parquet table.

The type of each row is inferred when the handler writes it, so a value that does not fit its column
fails its own record and not the whole commit. Types are JSON values, which `objects/columns.py`
stores: the name of a scalar type, `[item]` for a list, a dictionary for a struct, and None for a
column that has only had nulls.
"""

from __future__ import annotations

import enum
import importlib.util
import math
from collections.abc import Mapping
from datetime import date, datetime, time, timedelta
from decimal import Context, Decimal, Inexact, InvalidOperation
from functools import cache
from typing import Any

from conveyor_sdk.values.json_forms import depicted, form_of
from conveyor_sdk.values.numeric_forms import numeric_form_for

_DECIMAL_PRECISION, _DECIMAL_SCALE = 38, 18
_DECIMAL_STEP = Decimal(1).scaleb(-_DECIMAL_SCALE)
_DECIMAL_CONTEXT = Context(_DECIMAL_PRECISION, traps=[Inexact, InvalidOperation])
SMALL_INTEGER = "small integer"
"""An integer that is not stored yet and that a double can hold: its column may still widen."""
_WIDENED = {(SMALL_INTEGER, wider) for wider in ("int64", "double", "decimal")}
_SCALARS: dict[type, str] = {
    bool: "boolean",
    float: "double",
    str: "string",
    bytes: "binary",
    date: "date",
}


@cache
def require_pyarrow() -> None:
    """Raise `ValueError` if the extra is not installed."""
    if importlib.util.find_spec("pyarrow") is None:
        raise ValueError("writing Parquet needs pyarrow; install the extra conveyor-sdk[parquet]")


def typed(value: Any, path: str = "") -> tuple[Any, Any]:
    """Return a copy of a value that pyarrow accepts, and its type.

    Raises:
        ValueError: Parquet cannot hold the value unchanged.
    """
    kind: type = type(value)
    if kind is float and math.isnan(value):  # a missing value of pandas, in a column of any type
        return None, None
    if value is None or kind in _SCALARS:
        if kind is str:
            value.encode()  # Rejects unpaired surrogates.
        return value, _SCALARS.get(kind)
    if kind is int:
        if not -(2**63) <= value < 2**63:
            raise ValueError(f"column {path}: {depicted(value)} does not fit in 64 bits")
        return value, SMALL_INTEGER if abs(value) <= 2**53 else "int64"
    if kind is datetime:
        return value, "timestamp" if value.utcoffset() is None else "timestamp with time zone"
    if kind is time and value.tzinfo is None:
        return value, "time"
    if kind is timedelta:
        if abs(value // timedelta.resolution) >= 2**63:
            raise ValueError(f"column {path}: {value} does not fit in 64 bits of microseconds")
        return value, "duration"
    if kind is Decimal:
        return _decimal(value, path), "decimal"
    if isinstance(value, Mapping):
        parts = {str(key): typed(one, f"{path}.{key}".lstrip(".")) for key, one in value.items()}
        if not parts:  # Parquet has no empty struct
            return None, None
        return {key: one[0] for key, one in parts.items()}, {k: one[1] for k, one in parts.items()}
    if isinstance(value, list | tuple):
        items, item_type = [typed(one, path) for one in value], None
        for _, one in items:
            item_type = merged(item_type, one, path)
        return [one for one, _ in items], [item_type]
    return typed(simpler(value, path), path)


def _decimal(value: Decimal, path: str) -> Decimal:
    try:
        if value.is_finite():
            return value.quantize(_DECIMAL_STEP, context=_DECIMAL_CONTEXT)
    except ArithmeticError:
        pass
    raise ValueError(
        f"column {path}: {value} does not fit in decimal({_DECIMAL_PRECISION}, {_DECIMAL_SCALE});"
        " round it with quantize(), or write it as a string"
    )


def simpler(value: Any, path: str) -> object:
    """Return the built-in value behind a subclass, a NumPy value, a dataclass and the like."""
    kind: type = type(value)
    if isinstance(value, enum.Enum):
        return value.value
    for base in (str, int, float):
        if isinstance(value, base):
            return base(value)
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    if hasattr(kind, "model_dump"):
        return value.model_dump()
    if kind.__module__.startswith("pydantic"):  # a URL or a secret, which model_dump() leaves
        return str(value)
    try:
        form: Any = form_of(value)
    except TypeError as error:
        raise ValueError(f"column {path}: {error}") from error
    if form is None:
        return None
    if isinstance(value, datetime) or kind.__name__ == "datetime64":
        moment = datetime.fromisoformat(form)
        if numeric_form_for(kind) and "." in form and value != kind(moment):
            raise ValueError(f"column {path}: {value} has nanoseconds; round it to microseconds")
        return moment
    if isinstance(value, timedelta) or kind.__name__ == "timedelta64":
        return timedelta(seconds=float(form))
    return form


def merged(known: Any, new: Any, path: str = "") -> Any:
    """Return the type that can hold the values of both types.

    Raises:
        ValueError: The types are incompatible.
    """
    if known is None or new is None:
        return new if known is None else known
    if isinstance(known, dict) and isinstance(new, dict):
        return known | {
            key: merged(known.get(key), one, f"{path}.{key}".lstrip("."))
            for key, one in new.items()
        }
    if isinstance(known, list) and isinstance(new, list):
        return [merged(known[0], new[0], path)]
    if isinstance(known, str) and isinstance(new, str):
        if known == new or (new, known) in _WIDENED:
            return known
        if (known, new) in _WIDENED:
            return new
    raise ValueError(
        f"column {path} has the type {_name(known)}, and the row has the type {_name(new)}."
        " Convert the value in the handler, or write to another name"
    )


def _name(kind: Any) -> str:
    if isinstance(kind, str):
        return str(settled(kind))
    return "struct" if isinstance(kind, dict) else "list"


def settled(kind: Any) -> Any:
    """Return a type as it is stored, after which an integer column no longer widens."""
    if isinstance(kind, dict):
        return {key: settled(one) for key, one in kind.items()}
    if isinstance(kind, list):
        return [settled(kind[0])]
    return "int64" if kind == SMALL_INTEGER else kind


@cache
def scalar_types() -> Mapping[str | None, Any]:
    """Return the Arrow type of each settled scalar type."""
    import pyarrow as pa  # noqa: PLC0415 - an extra

    return {
        None: pa.null(),
        "boolean": pa.bool_(),
        "int64": pa.int64(),
        "double": pa.float64(),
        "decimal": pa.decimal128(_DECIMAL_PRECISION, _DECIMAL_SCALE),
        "string": pa.string(),
        "binary": pa.binary(),
        "date": pa.date32(),
        "time": pa.time64("us"),
        "duration": pa.duration("us"),
        "timestamp": pa.timestamp("us"),
        "timestamp with time zone": pa.timestamp("us", "UTC"),
    }
