"""Groups and matches rows by their key columns.

Rows first get dense integer IDs, equal for equal keys, so that everything else works on integers.
As in `GROUP BY`, null equals null here, NaN equals NaN, and 0.0 equals -0.0.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import TypeAlias

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

Integers: TypeAlias = npt.NDArray[np.int64]
Mask: TypeAlias = npt.NDArray[np.bool_]
INTEGER_SUM = pa.decimal128(38, 0)
"""Arrow's sums wrap around silently, so integers are summed in a type that no input can fill."""
_DENSE = 4
"""Integer keys are numbered without hashing if their range is at most this many times the rows."""
_INT64 = np.iinfo(np.int64)
_UFUNCS = {"sum": (np.add, 0), "min": (np.minimum, _INT64.max), "max": (np.maximum, _INT64.min)}
"""The NumPy function and the neutral element for each of Arrow's aggregate functions."""


def integers(column: pa.Array | pa.ChunkedArray) -> Integers:
    """Return an integer column without nulls as a NumPy array."""
    return np.asarray(column, dtype=np.int64)


def whole(column: pa.Array | pa.ChunkedArray) -> pa.Array:
    """Return a column as one contiguous array."""
    if not isinstance(column, pa.ChunkedArray):
        return column
    return column.chunk(0) if column.num_chunks == 1 else column.combine_chunks()


def canonical(column: pa.Array | pa.ChunkedArray) -> pa.Array:
    """Return a column in which equal values have equal bits, because Arrow hashes the bits."""
    column = whole(column)
    if not pa.types.is_floating(column.type):
        return column
    zero, nan = pa.scalar(0.0, column.type), pa.scalar(float("nan"), column.type)
    return pc.if_else(pc.is_nan(column), nan, pc.add(column, zero))


def _hashable(column: pa.Array | pa.ChunkedArray) -> pa.Array:
    """Like `canonical`, but also unwrap extension types such as UUID, which Arrow cannot hash."""
    column = whole(column)
    return canonical(column.storage if isinstance(column, pa.ExtensionArray) else column)


def key_ids(columns: Iterable[pa.Array | pa.ChunkedArray], rows: int) -> Integers:
    """Number the distinct keys from 0, and return each row's number."""
    ids = None
    for column in columns:
        if pa.types.is_null(column.type):
            continue
        codes, count = _codes(_hashable(column))
        ids = codes if ids is None else _codes(pa.array(ids * count + codes))[0]
    return np.zeros(rows, np.int64) if ids is None else ids


def _codes(column: pa.Array) -> tuple[Integers, int]:
    if pa.types.is_signed_integer(column.type) and len(column) and not column.null_count:
        values = integers(column)
        low = int(values.min())
        if (span := int(values.max()) - low + 1) <= _DENSE * len(values):  # No hashing needed.
            occurs = np.zeros(span, np.bool_)
            occurs[values - low] = True
            ranks = np.cumsum(occurs)
            return ranks[values - low] - 1, int(ranks[-1])
    encoded = column.dictionary_encode(null_encoding="encode")
    return integers(encoded.indices), len(encoded.dictionary)


def shared_ids(one: pa.Table, other: pa.Table, keys: Sequence[str]) -> tuple[Integers, Integers]:
    """Return the key IDs of the rows of two tables, in one numbering."""
    both = pa.concat_tables([one.select(keys), other.select(keys)], promote_options="permissive")
    ids = key_ids(both.columns, len(one) + len(other))
    return ids[: len(one)], ids[len(one) :]


def has_null(table: pa.Table, keys: Sequence[str]) -> Mask:
    """Return which rows have a null in a key column."""
    found = np.zeros(len(table), np.bool_)
    for key in keys:
        if table[key].null_count:
            found |= np.asarray(table[key].is_null())
    return found


def candidates(table: pa.Table, wanted: pa.Table, keys: Sequence[str]) -> pa.Table:
    """Return a superset of the rows whose keys occur in `wanted`.

    This hashes only `wanted`, so it is much cheaper than `shared_ids` if `table` is large.
    """
    for key in keys if len(table) > len(wanted) else ():
        if table[key].type == wanted[key].type and not pa.types.is_null(table[key].type):
            table = table.filter(pc.is_in(_hashable(table[key]), _hashable(wanted[key])))
    return table


def within_reach(
    ids: Integers, low: Integers, high: Integers, other_ids: Integers, other_times: Integers
) -> tuple[Integers, Integers, Integers]:
    """For each row, find the other rows with its key ID and a time from `low` to `high`.

    Returns:
        `(order, begin, end)`: the matches of row `i` are `order[begin[i]:end[i]]`, by time.
    """
    times = np.sort(other_times)
    width = len(times) + 1
    places = other_ids * width + np.searchsorted(times, other_times)
    order = np.argsort(places, kind="stable")
    places = places[order]
    begin = np.searchsorted(places, ids * width + np.searchsorted(times, low))
    end = np.searchsorted(places, ids * width + np.searchsorted(times, high, "right"))
    return order, begin, end


def expanded(counts: Integers) -> tuple[Integers, Integers]:
    """Repeat each index `i` `counts[i]` times. Return the indexes, and each copy's number."""
    rows = np.repeat(np.arange(len(counts)), counts)
    return rows, np.arange(len(rows)) - (np.cumsum(counts) - counts)[rows]


class Groups:
    """An assignment of rows to groups, which are numbered from 0 without gaps."""

    def __init__(self, ids: Integers) -> None:
        self.ids = ids
        self.count = int(ids.max(initial=-1)) + 1

    @cached_property
    def first_rows(self) -> Integers:
        """The index of each group's first row."""
        return self.lowest(np.arange(len(self.ids)))

    def lowest(self, values: Integers) -> Integers:
        """Return each group's minimum."""
        found = np.full(self.count, _INT64.max)
        np.minimum.at(found, self.ids, values)
        return found

    def highest(self, values: Integers) -> Integers:
        """Return each group's maximum."""
        return -self.lowest(-values)

    def reduce(self, column: pa.Array, function: str) -> pa.Array:
        """Return each group's `sum`, `min` or `max`, or null if it has no values."""
        if pa.types.is_null(column.type):
            return pa.nulls(self.count)
        if (values := _small_integers(column, is_summed=function == "sum")) is not None:
            ids = self.ids[np.asarray(column.is_valid())] if column.null_count else self.ids
            ufunc, neutral = _UFUNCS[function]
            results = np.full(self.count, neutral)
            ufunc.at(results, ids, values)
            is_empty = np.bincount(ids, minlength=self.count) == 0
            return pa.array(results, mask=is_empty).cast(column.type)
        rows = pa.table({"id": self.ids, "value": column})
        found = rows.group_by("id", use_threads=False).aggregate([("value", function)])
        return whole(found[f"value_{function}"]).take(np.argsort(integers(found["id"])))

    def pick(self, order: Integers, column: pa.Array) -> pa.Array:
        """Return the index of each group's first row in `order` that is not null, or else null."""
        if column.null_count:
            order = order[np.asarray(column.is_valid())[order]]
        ranks = np.full(self.count, len(order))
        np.minimum.at(ranks, self.ids[order], np.arange(len(order)))
        return pa.array(np.append(order, 0)[ranks], mask=ranks == len(order))

    def lists(self, ids: Integers, values: pa.Array) -> pa.Array:
        """Return a list for each group, of the `values` that have its number in `ids`."""
        offsets = np.append(0, np.cumsum(np.bincount(ids, minlength=self.count)))
        return pa.LargeListArray.from_arrays(offsets, values.take(np.argsort(ids, kind="stable")))


def _small_integers(column: pa.Array, *, is_summed: bool) -> Integers | None:
    """Return the values that are not null, if NumPy can reduce them exactly. That is faster."""
    if not (pa.types.is_signed_integer(column.type) or column.type == INTEGER_SUM):
        return None
    try:
        values = integers(column.drop_null().cast(pa.int64()))
    except pa.ArrowInvalid:
        return None
    largest = max(int(values.max(initial=0)), -int(values.min(initial=0)))
    return None if is_summed and largest * len(values) > _INT64.max else values
