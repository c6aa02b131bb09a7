"""Converts the tables that a source yields to cuts, or to single records. Imported on demand."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple, cast

import numpy as np
import pyarrow as pa

from conveyor_sdk._runtime.sources.cuts import Cutter, Role, cannot_repeat
from conveyor_sdk._runtime.sources.table_checks import bad_times, checked_offsets, shown
from conveyor_sdk.carrier import FRAME_RECORDS_MAX, RECORD_BYTES_MAX
from conveyor_sdk.errors import CodecError
from conveyor_sdk.readers.row_offsets import BadRow, Offsets
from conveyor_sdk.tables import ipc
from conveyor_sdk.tables.json_rows import oversize_row
from conveyor_sdk.tables.row_metadata import Columns, column_of
from conveyor_sdk.tables.wire_records import (
    SLICE_BYTES,
    SLICE_ROWS,
    WireRecord,
    key_buckets,
    table_record,
    wire_records,
)
from conveyor_sdk.wire import tables_pb2

_CUT_BYTES_MAX = SLICE_BYTES * 3 // 2
"""Leaves room to repeat a cut as key buckets, each of which has a copy of the schema."""
_JSON_ROWS_MAX = 4 * FRAME_RECORDS_MAX


class Cut(NamedTuple):
    """The content of one `SourceBatch`: a table or its key buckets, and their offsets."""

    records: list[WireRecord]
    offsets: list[int]
    first_offset: int


class Singles(NamedTuple):
    """Rows as single records, and their offsets."""

    records: list[WireRecord]
    offsets: list[int]


Output = Cut | Singles | BadRow


class TableCuts:
    """Converts the tables of one open partition, in steps that each take a few milliseconds.

    Args:
        cutter: Follows the partition's cut plan.
        columns: The source's key and event-time columns.
        output: The call's `table_output`.

    Attributes:
        last: The highest offset so far, as of the latest call of `outputs`.
    """

    def __init__(self, cutter: Cutter, columns: tuple[str, str], output: int) -> None:
        self.last = -1
        self._cutter = cutter
        self._columns = Columns(*columns)
        self._output = output
        self._parts: list[tuple[pa.Table, Offsets]] = []
        """The rows so far of a planned table."""

    def outputs(
        self, table: pa.Table, position: object, fields: bytes, after: int
    ) -> Iterator[Output]:
        """Yield what to send for a table, in the order of offsets.

        Args:
            table: The yielded table.
            position: Its offset or offsets.
            fields: The serialized type and headers of its rows.
            after: The offset of the partition's previous row, or -1.

        Raises:
            CodecError: The table or its offsets are unusable.
            Busy: The rows contradict the cut plan.
        """
        offsets, bad_rows = checked_offsets(position, len(table))
        ends = [*offsets[:1].tolist(), *offsets[-1:].tolist(), *(bad.offset for bad in bad_rows)]
        if ends and min(ends) <= after:
            raise CodecError(
                f"offset {min(ends)} after {after}: offsets must increase within a partition, and "
                "a table takes one offset per row"
            )
        self.last = max(ends, default=after)
        if len(table) and self._columns.key:
            column_of(table.slice(0, 0), self._columns.key, "key")
        start = 0
        for bad in bad_rows:
            stop = int(np.searchsorted(offsets, bad.offset))
            yield from self._sliced(table[start:stop], offsets[start:stop], fields)
            yield self._outside_plan(bad)
            start = stop
        yield from self._sliced(table[start:], offsets[start:], fields)

    def _outside_plan(self, bad: BadRow) -> BadRow:
        self._cutter.record(bad.offset)
        return bad

    def _sliced(self, table: pa.Table, offsets: Offsets, fields: bytes) -> Iterator[Output]:
        """Divide a table into equal slices of a bounded size, and those at their bad rows."""
        if not len(offsets):
            return
        rows_max = SLICE_ROWS if self._output else _JSON_ROWS_MAX
        count = max(-(-len(table) // rows_max), -(-table.nbytes // SLICE_BYTES))
        size = -(-len(table) // count)
        for first in range(0, len(table), size):
            part, marks = table.slice(first, size), offsets[first : first + size]
            start = 0
            for row, reason in bad_times(part, self._columns.event_time).items():
                yield from self._cut(part[start:row], marks[start:row], fields)
                yield self._outside_plan(BadRow(int(marks[row]), reason, shown(part, row)))
                start = row + 1
            yield from self._cut(part[start:], marks[start:], fields)

    def _cut(self, table: pa.Table, offsets: Offsets, fields: bytes) -> Iterator[Output]:
        if not self._output:
            yield from self._singles(table, offsets, fields)
            return
        for start, stop, role in self._cutter.spans(cast(Any, offsets)):
            part, marks = table[start:stop], offsets[start:stop]
            if role is Role.PART:
                # A copy, because the generator may reuse the memory of a frame.
                self._parts.append((ipc.decode(ipc.encode(part)), marks.copy()))
            elif role is Role.LAST and (self._parts or len(marks) > 1):
                parts, self._parts = [*self._parts, (part, marks)], []
                yield self._repeated(parts, fields)
            else:
                yield from self._free(part, marks, fields)

    def _singles(self, table: pa.Table, offsets: Offsets, fields: bytes) -> Iterator[Output]:
        records = wire_records(table, self._columns, self._output, fields)
        marks, start = offsets.tolist(), 0
        for row in [row for row, record in enumerate(records) if record.fault]:
            if start < row:
                yield Singles(records[start:row], marks[start:row])
            yield BadRow(marks[row], records[row].fault, shown(table, row))
            start = row + 1
        if start < len(records):
            yield Singles(records[start:], marks[start:])

    def _free(self, table: pa.Table, offsets: Offsets, fields: bytes) -> Iterator[Output]:
        cut = self._encoded(table, offsets, fields)
        size = sum(record.size for record in cut.records)
        if size <= (_CUT_BYTES_MAX if len(table) > 1 else RECORD_BYTES_MAX):
            yield cut
        elif len(table) == 1:
            yield BadRow(int(offsets[0]), oversize_row(table, size), shown(table, 0))
        else:
            half = len(table) // 2
            yield from self._free(table[:half], offsets[:half], fields)
            yield from self._free(table[half:], offsets[half:], fields)

    def _repeated(self, parts: list[tuple[pa.Table, Offsets]], fields: bytes) -> Cut:
        offsets = np.concatenate([marks for _, marks in parts])
        first, last = int(offsets[0]), int(offsets[-1])
        try:
            table = pa.concat_tables([part for part, _ in parts], promote_options="permissive")
        except pa.ArrowException as error:
            raise cannot_repeat(first, last, f"its rows now differ in type ({error})") from error
        cut = self._encoded(table, offsets, fields)
        if sum(record.size for record in cut.records) > RECORD_BYTES_MAX:
            raise cannot_repeat(first, last, f"it now exceeds {RECORD_BYTES_MAX} bytes")
        return cut

    def _encoded(self, table: pa.Table, offsets: Offsets, fields: bytes) -> Cut:
        is_split = self._output == tables_pb2.TABLE_OUTPUT_BY_KEY and self._columns.key
        buckets = key_buckets(table, self._columns.key) if is_split else [(b"", table)]
        records = [table_record(rows, self._columns, fields, key) for key, rows in buckets]
        return Cut(records, offsets[-len(records) :].tolist(), int(offsets[0]))
