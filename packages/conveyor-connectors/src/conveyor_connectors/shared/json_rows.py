"""Parses JSON records into rows, restoring the types that `conveyor-columns` names."""

from __future__ import annotations

import base64
from collections.abc import Callable, Collection
from datetime import date, datetime
from decimal import Decimal
from functools import lru_cache
from typing import Any

import msgspec

from conveyor_connectors.shared.column_types import HEADER, parse_types
from conveyor_sdk.wire import record_pb2


def _float(value: Any) -> float:
    """Reject an integer that would be rounded, because two keys could become one."""
    number = float(value)
    if type(value) is int and number != value:
        raise ValueError
    return number


_CONVERSIONS: dict[str, Callable[[Any], object]] = {
    "decimal": lambda value: Decimal(str(value)),
    "float": _float,
    "date": date.fromisoformat,
    "timestamp": datetime.fromisoformat,
    "timestamptz": datetime.fromisoformat,
    "binary": lambda value: base64.b64decode(value, validate=True),
}


def _exact(text: str) -> float | Decimal:
    number = float(text)
    return number if Decimal(repr(number)) == Decimal(text) else Decimal(text)


_decode = msgspec.json.Decoder(dict[str, Any]).decode
_decode_exactly = msgspec.json.Decoder(dict[str, Any], float_hook=_exact).decode


def text_row(payload: bytes) -> dict[str, Any]:
    """Parse a record for a text format, with every digit of its numbers.

    Raises:
        ValueError: It is not a JSON object.
    """
    return _parsed(payload, _decode_exactly)


def typed_row(
    payload: bytes, record: record_pb2.Record, decimals: Collection[str] = ()
) -> dict[str, Any]:
    """Parse a record for a format with typed columns.

    Args:
        payload: The JSON.
        record: The record, for its headers.
        decimals: The destination's decimal columns in lowercase, whose values bypass floats.

    Raises:
        ValueError: It is not a JSON object, or a value is not of its declared type.
    """
    row, exact = _parsed(payload, _decode), None
    for name, declared in _declared(record.headers.get(HEADER, "")):
        kind = "decimal" if declared == "float" and name.lower() in decimals else declared
        if kind == "decimal" and isinstance(row.get(name), float):  # Parsing may have rounded it.
            exact = exact or text_row(payload)
            row[name] = exact[name]
        if row.get(name) is not None:
            try:
                row[name] = _CONVERSIONS[kind](row[name])
            except (ValueError, TypeError, ArithmeticError):
                raise ValueError(f"column {name!r}: {row[name]!r:.80} is not a {kind}") from None
    return row


def _parsed(payload: bytes, decode: Callable[[bytes], dict[str, Any]]) -> dict[str, Any]:
    try:
        return decode(payload)
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(f"the record is not a JSON object: {error}") from None


@lru_cache(maxsize=256)
def _declared(header: str) -> list[tuple[str, str]]:
    kinds = ((name, kind.partition("(")[0]) for name, kind in parse_types(header).items())
    return [(name, kind) for name, kind in kinds if kind in _CONVERSIONS]
