"""Converts between Arrow tables and pandas frames, without Arrow's silent coercions."""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import date, datetime, time, timedelta
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa

from conveyor_sdk.tables.json_texts import flat, is_bytes, is_list

_AS_TEXT = (pd.PeriodDtype, pd.IntervalDtype)
"""These become strings, as in a record. Arrow would store ordinals, and bounds without sides."""


def from_pandas(frame: Any) -> pa.Table:
    """Convert a frame. The named levels of its index become columns.

    Raises:
        ValueError: The conversion would lose or change a value.
    """
    if frame.columns.nlevels > 1:
        names = ["_".join(str(one) for one in levels if one != "") for levels in frame.columns]
        frame = frame.set_axis(names, axis="columns")
    frame = _with_index_columns(frame).copy(deep=False)
    kinds = list(frame.dtypes)
    for place, kind in enumerate(kinds):
        if isinstance(kind, _AS_TEXT):
            frame.isetitem(place, _texts(frame.iloc[:, place]))
        elif isinstance(kind, pd.CategoricalDtype) and isinstance(kind.categories.dtype, _AS_TEXT):
            frame.isetitem(place, frame.iloc[:, place].cat.rename_categories(str))
    table = pa.Table.from_pandas(frame, preserve_index=False, nthreads=1)
    for place, kind in enumerate(kinds):
        if pd.api.types.is_object_dtype(kind):
            field = table.field(place)
            _check_objects(frame.iloc[:, place].tolist(), field.type, field.name)
    return table.replace_schema_metadata()


def _with_index_columns(frame: Any) -> Any:
    levels = []
    for level, name in enumerate(frame.index.names):
        if name is None:
            continue
        if name not in frame:
            levels.append(name)
        elif not frame.index.get_level_values(level).equals(pd.Index(frame[name])):
            raise ValueError(
                f"the index and a column are both named {name!r} but differ; rename one, or call "
                "reset_index(drop=True)"
            )
    return frame.reset_index(level=levels) if levels else frame


def _texts(values: Any) -> pd.arrays.ArrowExtensionArray:
    found = [None if pd.isna(one) else str(one) for one in values]
    return pd.arrays.ArrowExtensionArray(pa.array(found, pa.string()))


def stored_as_texts(column: pa.ChunkedArray, field: pa.Field) -> pa.Array:
    """Convert periods or intervals that pandas has stored in Arrow, as in a Parquet file."""
    values = flat(column)
    if isinstance(values, pa.ExtensionArray):
        values, options = values.storage, json.loads(field.type.__arrow_ext_serialize__())
    else:
        options = json.loads(field.metadata[b"ARROW:extension:metadata"])
    found = [
        None
        if one is None
        else pd.Period(ordinal=one, freq=options["freq"])
        if "freq" in options
        else pd.Interval(*map(_bound, one.values()), options["closed"])
        for one in values.to_pylist()
    ]
    return pa.array(_texts(found))


def _bound(value: Any) -> Any:
    if isinstance(value, timedelta):
        return pd.Timedelta(value)
    return pd.Timestamp(value) if isinstance(value, datetime) else value


def _check_objects(values: Sequence[Any], kind: pa.DataType, name: str) -> None:
    """Reject Python objects that Arrow has coerced to the type of their neighbours."""
    if pa.types.is_struct(kind):
        rows = [one for one in values if isinstance(one, dict)]
        for field in kind:
            _check_objects([row.get(field.name) for row in rows], field.type, name)
    elif is_list(kind):
        lists = [one for one in values if _holds_objects(one)]
        _check_objects([item for one in lists for item in one], kind.value_type, name)
    elif pa.types.is_temporal(kind) or pa.types.is_floating(kind) or is_bytes(kind):
        for one in values:
            if not _fits(one, kind) and not pd.isna(one):
                raise ValueError(f"column {name!r} would be {kind}, which changes {one!r:.80}")


def _holds_objects(value: object) -> bool:
    if isinstance(value, np.ndarray):
        return bool(value.dtype.kind == "O")
    return isinstance(value, list | tuple | set)


def _fits(value: Any, kind: pa.DataType) -> bool:
    if isinstance(value, str | bool | np.bool_):
        return False
    if isinstance(value, datetime):
        is_alike = pa.types.is_timestamp(kind) and bool(kind.tz) == (value.tzinfo is not None)
        return is_alike and (kind.unit == "ns" or not getattr(value, "nanosecond", 0))
    if isinstance(value, timedelta):
        return getattr(kind, "unit", "") == "ns" or not getattr(value, "nanoseconds", 0)
    if isinstance(value, time):
        return value.tzinfo is None
    if isinstance(value, date):
        return bool(pa.types.is_date(kind))
    return isinstance(value, np.datetime64 | np.timedelta64 | pd.DateOffset) or not (
        pa.types.is_temporal(kind)
    )


def to_pandas(table: pa.Table) -> Any:
    """Use nullable types for integers and booleans, and Arrow's where NumPy's lose something.

    The types depend only on the schema, never on whether a table happens to contain a null.
    """
    for place, kind in enumerate(table.schema.types):
        if pa.types.is_dictionary(kind) and pa.types.is_timestamp(kind.value_type):
            # As categories, the times would lose their zone.
            table = table.set_column(place, table.field(place).name, flat(table[place]))
    return table.to_pandas(types_mapper=_dtype, ignore_metadata=True, use_threads=False)


def _dtype(kind: pa.DataType) -> object:
    if pa.types.is_integer(kind):
        sign = "" if pa.types.is_signed_integer(kind) else "U"
        return pd.api.types.pandas_dtype(f"{sign}Int{kind.bit_width}")
    if pa.types.is_boolean(kind):
        return pd.BooleanDtype()
    is_native = (
        pa.types.is_floating(kind)
        or pa.types.is_timestamp(kind)
        or pa.types.is_duration(kind)
        or pa.types.is_dictionary(kind)
        or kind in (pa.string(), pa.large_string())
    )
    return None if is_native else pd.ArrowDtype(kind)
