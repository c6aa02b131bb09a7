"""Integer columns as bytes: one unsigned integer per record, little-endian on every host."""

from __future__ import annotations

import functools
import sys
from array import array
from collections.abc import Iterable, Sequence
from itertools import pairwise
from operator import lt

from conveyor_sdk.carrier import native

_LITTLE = sys.byteorder == "little"

Column = Sequence[int]
"""One unsigned integer per record."""


def read_u32(column: bytes) -> Column:
    """Return the 32-bit integers of a little-endian column."""
    return memoryview(column).cast("I") if _LITTLE else _swapped("I", column)


def read_u64(column: bytes) -> Column:
    """Return the 64-bit integers of a little-endian column."""
    return memoryview(column).cast("Q") if _LITTLE else _swapped("Q", column)


def sum_u32(column: bytes) -> int:
    """Return the sum of a 32-bit column."""
    if native.COMPILED:
        return native.loops.sum_u32(column)
    return sum(memoryview(column).cast("I").tolist() if _LITTLE else _swapped("I", column))


def highest_u32(column: bytes) -> int:
    """Return the maximum of a 32-bit column, or 0 if it is empty."""
    if native.COMPILED:
        return native.loops.highest_u32(column)
    return max(read_u32(column), default=0)


def is_ascending(column: bytes, least: int = 0) -> bool:
    """Return whether the 64-bit integers of a column ascend, and none is below `least`."""
    if native.COMPILED:
        return native.loops.first_not_above(column, least) == len(column) // 8
    values = read_u64(column)
    return not values or (values[0] >= least and all(map(lt, values, values[1:])))


def neighbour_runs(column: bytes) -> tuple[list[int], list[int]]:
    """Return the runs of consecutive numbers in a 64-bit column.

    Returns:
        The starts of the runs and their exclusive ends. Both lists are empty if the numbers do not
            ascend.
    """
    if native.COMPILED:
        return native.loops.neighbour_runs(column)
    values = read_u64(column)
    if not values:
        return [], []
    first, end = values[0], values[-1] + 1
    if end - first == len(values) and column == write_u64(range(first, end)):
        return [first], [end]
    if not is_ascending(column):
        return [], []
    breaks = [place for place, (a, b) in enumerate(pairwise(values), 1) if a + 1 != b]
    return (
        [first, *[values[place] for place in breaks]],
        [*[values[place - 1] + 1 for place in breaks], end],
    )


def is_uniform(column: bytes) -> bool:
    """Return whether all 64-bit integers of a column are the same."""
    return column == column[:8] * (len(column) // 8)


def write_u32(values: Iterable[int]) -> bytes:
    """Encode `values` as a little-endian 32-bit column."""
    return _column("I", values)


def write_u64(values: Iterable[int]) -> bytes:
    """Encode `values` as a little-endian 64-bit column."""
    if native.COMPILED and isinstance(values, range) and values.step == 1:
        return native.loops.counted_u64(values.start, len(values))
    if _LITTLE and isinstance(values, memoryview) and values.format == "Q":
        return values.tobytes()
    return _column("Q", values)


def _swapped(code: str, column: bytes) -> array[int]:
    values: array[int] = array(code, column)
    values.byteswap()
    return values


def _column(code: str, values: Iterable[int]) -> bytes:
    column: array[int] = array(code, values)
    if not _LITTLE:
        column.byteswap()
    return column.tobytes()


def new_varint(value: int) -> bytes:
    """Encode a protobuf varint without caching, for numbers that rarely repeat."""
    parts = bytearray()
    while value > 0x7F:
        parts.append(value & 0x7F | 0x80)
        value >>= 7
    parts.append(value)
    return bytes(parts)


varint = functools.lru_cache(maxsize=4096)(new_varint)
"""Encode a protobuf varint with caching, for numbers that often repeat, such as lengths."""
