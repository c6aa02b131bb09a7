"""Validates the offsets and the event times of a table that a source has yielded."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from conveyor_sdk.carrier import OFFSET_MAX
from conveyor_sdk.errors import CodecError
from conveyor_sdk.positions.position import checked_offset
from conveyor_sdk.readers.columns import bisected
from conveyor_sdk.readers.row_offsets import TEXT_CHARACTERS_MAX, BadRow, Offsets, RowOffsets
from conveyor_sdk.tables.json_rows import to_records
from conveyor_sdk.tables.json_texts import is_text
from conveyor_sdk.tables.row_metadata import Columns, column_of, row_times
from conveyor_sdk.values.json_forms import depicted

_TIMES_US = range(-62_135_596_800 * 10**6, 253_402_300_800 * 10**6)
_ALL_BAD_ROWS = 100
"""If this many first rows have no valid time, the column is at fault and not the rows."""


def checked_offsets(position: object, rows: int) -> tuple[Offsets, Sequence[BadRow]]:
    """Return the offset of each row, and the bad rows that a reader has left out.

    Raises:
        CodecError: `position` is neither a first offset nor one increasing offset per row.
    """
    if isinstance(position, int | np.integer):
        first = checked_offset(position)
        checked_offset(first + max(rows - 1, 0))
        return np.arange(rows, dtype=np.int64) + first, ()
    bad_rows = position.bad_rows if isinstance(position, RowOffsets) else ()
    offsets = np.asarray(position.values if isinstance(position, RowOffsets) else position)
    if offsets.ndim != 1 or (len(offsets) and offsets.dtype.kind not in "iu"):
        raise CodecError(
            "a table's position must be the offset of its first row, or an integer array without "
            f"nulls that has one offset per row, not {depicted(position)}"
        )
    if len(offsets) != rows:
        raise CodecError(
            f"the table has {rows} rows but {len(offsets)} offsets; if you filter the table, also "
            "filter its offsets with offset.filter(mask), or filter in a transform"
        )
    if len(falls := np.flatnonzero(offsets[1:] <= offsets[:-1])):
        before, after = offsets[falls[0] : falls[0] + 2]
        raise CodecError(f"offset {after} after {before}: offsets must increase within a partition")
    if rows and not (int(offsets[0]) >= 0 and int(offsets[-1]) <= OFFSET_MAX):
        raise CodecError(f"offsets must be from 0 to {OFFSET_MAX}")
    return offsets.astype(np.int64, copy=False), bad_rows


def bad_times(table: pa.Table, name: str) -> dict[int, str]:
    """Return the reason for each row whose value in the event-time column `name` is invalid.

    Raises:
        CodecError: The column as a whole cannot be the event time.
    """
    if not name:
        return {}
    values = column_of(table, name, "event_time")
    if pa.types.is_timestamp(values.type) and values.type.tz is None:
        raise CodecError(
            f"column {name!r} cannot be the event time, because it has no time zone; add one, as "
            f'in pyarrow.compute.assume_timezone(table["{name}"], "UTC"), or declare it in the '
            "reader's schema="
        )
    times = pa.table({name: values})
    if not (is_text(values.type) or pa.types.is_timestamp(values.type)):
        row_times(times, name)

    def check(start: int, stop: int) -> None:
        try:
            ends = pc.min_max(row_times(times[start:stop], name).cast(pa.int64())).as_py()
        except CodecError as error:
            raise pa.ArrowInvalid(str(error)) from error
        if any(end is not None and end not in _TIMES_US for end in ends.values()):
            raise pa.ArrowInvalid(
                f"the event time in column {name!r} is outside the years 1 to 9999; check the "
                "column's unit"
            )

    failed: dict[int, str] = {}
    head = min(len(times), _ALL_BAD_ROWS)
    try:
        check(0, len(times))
    except pa.ArrowInvalid:
        list(bisected(check, 0, head, failed))
        if len(failed) == _ALL_BAD_ROWS:
            raise CodecError(failed[0]) from None
        list(bisected(check, head, len(times), failed))
    return failed


def shown(table: pa.Table, row: int) -> str:
    """Return the start of a row as JSON, for its dead letter."""
    payload = to_records(table.slice(row, 1), Columns()).payloads[0]
    return payload[:TEXT_CHARACTERS_MAX].decode(errors="replace")
