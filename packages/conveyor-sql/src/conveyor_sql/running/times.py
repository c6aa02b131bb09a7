"""Values that follow event time, as integers: microseconds for timestamps and dates."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import pyarrow as pa

from conveyor_sdk.tables.operators.base import AFTER_ALL
from conveyor_sdk.tables.operators.keys import Integers, integers

NEVER = AFTER_ALL - 1
"""Represents NULL, which only the end of input passes."""
_DAY = 86_400_000_000


def is_finite(moment: int) -> bool:
    """Whether a frontier is neither `BEFORE_ALL` nor `AFTER_ALL`, even with an offset."""
    return abs(moment) < AFTER_ALL * 7 // 8


def is_event_time(kind: pa.DataType) -> bool:
    """Whether downstream stages accept a column of this type as the event time."""
    return bool(pa.types.is_date(kind) or (pa.types.is_timestamp(kind) and kind.tz))


def moments(column: pa.Array | pa.ChunkedArray) -> Integers:
    """Convert values to integers in the same order."""
    kind = column.type
    if pa.types.is_temporal(kind):
        column = column.cast(pa.timestamp("us", getattr(kind, "tz", None)), safe=False)
    column = column.cast(pa.int64(), safe=False)
    return integers(column.fill_null(NEVER) if column.null_count else column)


def from_moments(values: Sequence[int] | Integers, kind: pa.DataType) -> pa.Array:
    """Reverse `moments`."""
    numbers = np.asarray(values, np.int64)
    if pa.types.is_date(kind):
        return pa.array((numbers // _DAY).astype(np.int32), pa.date32())
    if pa.types.is_timestamp(kind):
        return pa.array(numbers, pa.timestamp("us", kind.tz))
    return pa.array(numbers).cast(kind, safe=False)
