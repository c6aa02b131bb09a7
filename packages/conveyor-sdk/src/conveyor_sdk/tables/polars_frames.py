"""Converts between Arrow tables and Polars frames, which have fewer types."""

from __future__ import annotations

import functools
import logging
import re
from typing import Any

import polars as pl
import pyarrow as pa
import pyarrow.compute as pc

from conveyor_sdk.errors import CodecError
from conveyor_sdk.tables.casts import checked_cast
from conveyor_sdk.tables.json_texts import is_text
from conveyor_sdk.tables.nested_types import inner_types, retyped

_log = logging.getLogger(__name__)
_OFFSET = re.compile(r"([+-]\d\d):?(\d\d)?")
_NAMED_HOURS = range(-12, 15)
"""The offsets that have a zone such as `Etc/GMT-2`. Polars supports no others."""


def from_polars(frame: pl.DataFrame) -> pa.Table:
    """Convert a frame, or raise `TypeError` for a column that Arrow cannot hold."""
    for name, kind in frame.schema.items():
        if kind.is_object():  # Polars would export the objects' addresses.
            raise TypeError(f"column {name!r} holds Python objects")
        if _has_wide_integers(kind):
            raise TypeError(f"column {name!r} is {kind}, which Arrow lacks; cast it to Decimal")
    return frame.to_arrow()


def _has_wide_integers(kind: Any) -> bool:
    if isinstance(kind, pl.Struct):
        return any(_has_wide_integers(field.dtype) for field in kind.fields)
    if isinstance(kind, pl.List | pl.Array):
        return _has_wide_integers(kind.inner)
    return not isinstance(kind, pl.Enum) and "Int128" in str(kind)


def to_polars(table: pa.Table) -> Any:
    """Convert a table. Arrow changes the types first, because Polars checks no overflow.

    Raises:
        CodecError: Polars cannot hold a column's type or one of its values.
    """
    for place, field in enumerate(table.schema):
        try:
            if (column := _converted(table, place, field.type)) is not None:
                table = table.set_column(place, field.name, column)
        except pa.ArrowException as error:
            raise CodecError(
                f"Polars cannot hold column {field.name!r} of type {field.type} ({error}); convert "
                "it with schema=, or take a pyarrow.Table"
            ) from error
    return pl.from_arrow(table, rechunk=False)


def _converted(table: pa.Table, place: int, kind: pa.DataType) -> Any:
    """Return a column in a type that Polars has, or None if it needs no change."""
    if isinstance(kind, pa.UuidType):  # As bytes, its key and its JSON would change.
        return pa.array([one and str(one) for one in table[place].to_pylist()], pa.string())
    if pa.types.is_run_end_encoded(kind):
        return checked_cast(pc.run_end_decode(table[place]), _polars_type(kind.value_type))
    wanted = _polars_type(kind)
    return None if wanted == kind else checked_cast(table[place], wanted)


@functools.lru_cache(maxsize=256)
def _polars_type(kind: pa.DataType) -> pa.DataType:
    if any(map(_is_unsupported, inner_types(kind))):  # Polars would panic or lose the meaning.
        raise pa.ArrowNotImplementedError("it has no such type")
    return retyped(kind, _polars_leaf)


def _is_unsupported(kind: pa.DataType) -> bool:
    if pa.types.is_decimal(kind):
        return bool(kind.bit_width > 128 or kind.scale < 0)
    return bool(pa.types.is_interval(kind) or pa.types.is_union(kind))


def _polars_leaf(kind: pa.DataType) -> pa.DataType:
    if pa.types.is_dictionary(kind) and not is_text(kind.value_type):
        return _polars_type(kind.value_type)
    if pa.types.is_timestamp(kind):
        return pa.timestamp("ms" if kind.unit == "s" else kind.unit, _polars_zone(kind.tz))
    if kind == pa.duration("s"):
        return pa.duration("ms")
    return pa.date32() if kind == pa.date64() else kind


@functools.lru_cache(maxsize=256)
def _polars_zone(zone: str | None) -> str | None:
    if (offset := _OFFSET.fullmatch(zone or "")) is None:
        return zone
    hours, minutes = int(offset[1]), int(offset[2] or 0)
    if not minutes and hours in _NAMED_HOURS:
        return f"Etc/GMT{-hours:+d}" if hours else "UTC"
    _log.warning(
        "Polars has no time zone %s, so handlers receive these times in UTC. For local dates and "
        "hours, call dt.convert_time_zone() with the name of a zone.",
        zone,
    )
    return "UTC"
