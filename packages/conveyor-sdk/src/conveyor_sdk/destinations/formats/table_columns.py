"""The columns of a table that a handler writes, reduced to a few Arrow types.

Arrow has many layouts for the same values: dictionaries, views, large offsets, four units of time.
Destinations handle only one of each. Importing this module requires pyarrow.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from conveyor_sdk.tables.frames import is_table, to_arrow
from conveyor_sdk.values.json_forms import kind_name

_LAYOUTS = {
    pa.large_string(): pa.string(),
    pa.string_view(): pa.string(),
    pa.large_binary(): pa.binary(),
    pa.binary_view(): pa.binary(),
    pa.float16(): pa.float32(),
}
_DAYS = range(-719_162, 2_932_897)
"""The years 1 to 9999, counted from 1970."""
_CHECK_UNIT = "Check the unit of its values"
_MICROSECONDS_PER_DAY = 86_400 * 10**6


def checked_table(value: object) -> pa.Table:
    """Return an Arrow, Polars or pandas table as an Arrow table.

    Raises:
        ValueError: It is not a table, Arrow cannot hold it, or it has rows but no columns.
    """
    if not is_table(value):
        raise ValueError(
            f"db.write() takes an Arrow, Polars or pandas table, not {kind_name(value)}. Insert a"
            " single row with db.execute()"
        )
    return to_arrow(value)


def columns_of(value: object) -> dict[str, pa.Array]:
    """Return the `plain` columns of a table by name, or nothing if it has no rows."""
    table = checked_table(value)
    if not table.num_rows:
        return {}
    return {
        name: plain(column.chunk(0) if column.num_chunks == 1 else column.combine_chunks(), name)
        for name, column in zip(table.column_names, table.columns, strict=True)
    }


def plain(array: pa.Array, path: str) -> pa.Array:
    """Return the same values in the basic layout, with times in microseconds if that is exact.

    Raises:
        ValueError: No destination has the type, or a time is out of range.
    """
    kind, types = array.type, pa.types
    if types.is_union(kind) or types.is_interval(kind):
        raise ValueError(f"column {path!r} has the type {kind}, which cannot be written. Cast it")
    if isinstance(kind, pa.BaseExtensionType):
        if kind.extension_name == "arrow.uuid":
            return pa.array([one and str(one) for one in array.to_pylist()], pa.string())
        if kind.extension_name == "arrow.bool8":
            return array.storage.cast(pa.bool_())
        return plain(array.storage, path)
    if types.is_dictionary(kind):
        return plain(array.dictionary, path).take(array.indices)
    if types.is_run_end_encoded(kind):
        return plain(pc.run_end_decode(array), path)
    if types.is_struct(kind):
        return with_fields(array, lambda name, one: plain(one, f"{path}.{name}"))
    if types.is_map(kind):
        entries = with_items(map_entries(array), lambda one: plain(one, path))
        keys, items = entries.values.flatten()
        return pa.MapArray.from_arrays(entries.offsets, keys, items, mask=array.is_null())
    if hasattr(kind, "value_field"):
        return with_items(array, lambda one: plain(one, path))
    if types.is_fixed_size_binary(kind):
        return array.cast(pa.binary())
    if types.is_decimal(kind) and kind.bit_width < 128:
        return array.cast(pa.decimal128(kind.precision, kind.scale))
    if types.is_date(kind):
        return _checked_years(cast(array, pa.date32(), path, _CHECK_UNIT), path)
    if hasattr(kind, "unit"):
        return _checked_years(_in_microseconds(array, path), path)
    return array.cast(_LAYOUTS[kind]) if kind in _LAYOUTS else array


def _in_microseconds(array: pa.Array, path: str) -> pa.Array:
    kind = array.type
    if pa.types.is_timestamp(kind):
        wanted = pa.timestamp("us", kind.tz)
    else:
        wanted = pa.time64("us") if pa.types.is_time(kind) else pa.duration("us")
    if kind.unit != "ns":
        return cast(array, wanted, path, _CHECK_UNIT)
    with suppress(pa.ArrowInvalid):
        return array.cast(wanted)
    return array


def _checked_years(array: pa.Array, path: str) -> pa.Array:
    """Reject the dates that a single row could not have. They usually come from a wrong unit."""
    if pa.types.is_date(array.type):
        counts, per_day = array.view(pa.int32()), 1
    elif pa.types.is_timestamp(array.type) and array.type.unit == "us":
        counts, per_day = array.view(pa.int64()), _MICROSECONDS_PER_DAY
    else:
        return array
    if any((one or 0) // per_day not in _DAYS for one in pc.min_max(counts).as_py().values()):
        raise ValueError(f"column {path!r} is outside the years 1 to 9999. {_CHECK_UNIT}")
    return array


def reject_nanoseconds(array: pa.Array, path: str) -> None:
    """Raise `ValueError` for a `plain` array that microseconds cannot hold."""
    if getattr(array.type, "unit", "") == "ns":
        raise ValueError(f"column {path!r} has nanoseconds. Round it to microseconds")


def cast(array: pa.Array, kind: pa.DataType, path: str, remedy: str) -> pa.Array:
    """Convert an array without changing a value, or raise `ValueError` with the remedy."""
    try:
        return array.cast(kind)
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError) as error:
        raise ValueError(f"column {path!r} does not fit in {kind}: {error}. {remedy}") from error


def python_values(array: pa.Array, path: str) -> list[Any]:
    """Return the values of a `plain` array as Python objects; a map is a dictionary.

    Raises:
        ValueError: Python has no object for a value, such as a map with a repeated key.
    """
    if pa.types.is_time(array.type):  # Arrow would drop them silently.
        reject_nanoseconds(array, path)
    try:
        if pa.types.is_nested(array.type):
            return list(array.to_pylist(maps_as_pydicts="strict"))
        return list(array.to_pylist())
    except (ValueError, OverflowError, KeyError, TypeError) as error:
        raise ValueError(
            f"column {path!r} of type {array.type} has a value that cannot be converted: {error}."
            " Correct the value, or cast the column to another type"
        ) from error


def with_fields(
    array: pa.StructArray, convert: Callable[[str, pa.Array], pa.Array]
) -> pa.StructArray:
    """Return structs whose fields are converted, each by name."""
    names = [one.name for one in array.type]
    if not names:
        return array
    fields = [convert(name, one) for name, one in zip(names, array.flatten(), strict=True)]
    return pa.StructArray.from_arrays(fields, names, mask=array.is_null())


def with_items(array: pa.Array, convert: Callable[[pa.Array], pa.Array]) -> pa.ListArray:
    """Return lists whose items are converted; items of null or sliced-off lists are left out."""
    ends = pc.cumulative_sum(pc.list_value_length(array).fill_null(0).cast(pa.int32()))
    offsets = pa.concat_arrays([pa.array([0], pa.int32()), ends])
    return pa.ListArray.from_arrays(offsets, convert(array.flatten()), mask=array.is_null())


def map_entries(array: pa.MapArray) -> pa.ListArray:
    """Return maps as lists of structs with the fields `key` and `value`."""
    kind = array.type
    key = pa.field("key", kind.key_type, nullable=False)
    return array.cast(pa.list_(pa.struct([key, ("value", kind.item_type)])))


def widened(array: pa.Array | None, kind: pa.DataType, length: int) -> pa.Array:
    """Return an array in a type that is known to hold it. Missing fields are null."""
    if array is None or pa.types.is_null(array.type):
        return pa.nulls(length, kind)
    if array.type == kind:
        return array
    if pa.types.is_struct(kind):
        known = dict(zip([one.name for one in array.type], array.flatten(), strict=True))
        fields = [widened(known.get(one.name), one.type, length) for one in kind]
        return pa.StructArray.from_arrays(fields, fields=list(kind), mask=array.is_null())
    if pa.types.is_list(kind):
        return with_items(array, lambda one: widened(one, kind.value_type, len(one))).cast(kind)
    return array.cast(kind)
