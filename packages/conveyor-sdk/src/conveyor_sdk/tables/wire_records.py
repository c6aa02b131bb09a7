"""Converts a table to the records that a service emits: slices, key buckets or JSON rows.

The result depends only on the table's rows, not on its chunks, so a replay gets the same records.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Iterator
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from conveyor_sdk.carrier import RECORD_BYTES_MAX, key_hash
from conveyor_sdk.errors import CodecError
from conveyor_sdk.tables import ipc
from conveyor_sdk.tables.json_rows import oversize_row, to_records
from conveyor_sdk.tables.row_metadata import Columns, column_of, lost_time, row_keys, row_times
from conveyor_sdk.wire import record_pb2, tables_pb2

BUCKETS = 24
SLICE_BYTES = 2 * 1024 * 1024
SLICE_ROWS = 32_768
"""Limits a slice of narrow rows, so that it still fits in one response as JSON records."""

_KEY_GROUPS = 65_536
_PAYLOAD_HEAD_BYTES = 8


class WireRecord(NamedTuple):
    """A record that is ready for `RecordRun.add`.

    Attributes:
        payload: An Arrow IPC stream, or a JSON object.
        others: The record's other fields, serialized.
        rows: The number of rows of a table, or 0 for a JSON record.
        fault: If not empty, the record is one row that cannot be sent, and this is the reason.
    """

    payload: bytes
    others: bytes
    rows: int = 0
    fault: str = ""

    @property
    def size(self) -> int:
        """An upper bound of the record's serialized size."""
        return len(self.payload) + len(self.others) + _PAYLOAD_HEAD_BYTES


def wire_records(
    table: pa.Table, columns: Columns, output: int, inherited: bytes = b""
) -> list[WireRecord]:
    """Convert a table to records. A table without rows has none.

    Args:
        table: The rows.
        columns: The columns with their keys and event times.
        output: The call's `table_output`.
        inherited: Serialized record fields for every row. `columns` override them.

    Raises:
        CodecError: The table has no columns, or one of `columns` is missing or unusable.
    """
    if not table.num_rows:
        return []
    if not table.num_columns:
        raise CodecError("the table has rows but no columns; select at least one column")
    inherited = _with_loss(inherited, "" if columns.event_time else lost_time(table))
    if output not in (tables_pb2.TABLE_OUTPUT_WHOLE, tables_pb2.TABLE_OUTPUT_BY_KEY):
        payloads, others, faults = to_records(table, columns, inherited)
        records = list(map(WireRecord, payloads, others))
        for row, fault in faults.items():
            records[row] = records[row]._replace(fault=fault)
        return records
    is_split = output == tables_pb2.TABLE_OUTPUT_BY_KEY and columns.key
    parts = key_buckets(table, columns.key) if is_split else [(b"", table)]
    return [record for key, part in parts for record in _sliced(part, columns, inherited, key)]


def _with_loss(fields: bytes, transform: str) -> bytes:
    """Set `Record.event_time_lost_by`, which takes the result of `lost_time` to JSON records."""
    record = record_pb2.Record.FromString(fields)
    if record.event_time_lost_by == transform:
        return fields
    record.event_time_lost_by = transform
    return record.SerializeToString(deterministic=True)


def table_record(
    table: pa.Table, columns: Columns, inherited: bytes = b"", key: bytes = b""
) -> WireRecord:
    """Convert a table of at least one row to one record, whatever its size.

    If the table has a key column, the record's key is `key`, as returned by `key_buckets`.

    Raises:
        CodecError: One of `columns` is missing or unusable.
    """
    record = record_pb2.Record.FromString(inherited)
    record.table.rows = table.num_rows
    record.table.key_column, record.table.event_time_column = columns
    if columns.key:
        column_of(table.slice(0, 0), columns.key, "key")
        record.key = key
    if columns.event_time and len(times := row_times(table, columns.event_time).drop_null()):
        try:
            record.event_time.FromMicroseconds(times[-1].value)
        except ValueError as error:
            raise CodecError(
                f"the event time in column {columns.event_time!r} is outside the years 1 to 9999; "
                "check the column's unit"
            ) from error
    others = record.SerializeToString(deterministic=True)
    return WireRecord(ipc.encode(_compact(table)), others, table.num_rows)


def key_buckets(table: pa.Table, column: str) -> list[tuple[bytes, pa.Table]]:
    """Split a table by key bucket, keeping the order of rows in each.

    Returns:
        The fixed key and the rows of each bucket that has any.

    Raises:
        CodecError: The column is missing.
    """
    keys = row_keys(table, column).dictionary_encode()
    of_keys = np.array(list(map(bucket_of, keys.dictionary.to_pylist())), np.uint8)
    of_rows = of_keys[keys.indices.to_numpy()]
    counts = np.bincount(of_rows, minlength=BUCKETS).tolist()
    if max(counts) < table.num_rows:
        table = table.take(np.argsort(of_rows, kind="stable"))
    ends = itertools.accumulate(counts)
    return [
        (bucket_key(bucket), table.slice(end - count, count))
        for bucket, (count, end) in enumerate(zip(counts, ends, strict=True))
        if count
    ]


def bucket_of(key: bytes) -> int:
    """Return the bucket of a record key."""
    return key_hash(key) % _KEY_GROUPS % BUCKETS


@functools.cache
def bucket_key(bucket: int) -> bytes:
    """Return the `Record.key` of every table of a bucket."""
    candidates = (b"bucket-%d" % number for number in itertools.count())
    return next(key for key in candidates if bucket_of(key) == bucket)


def _sliced(
    table: pa.Table, columns: Columns, inherited: bytes, key: bytes
) -> Iterator[WireRecord]:
    """Yield a table as one record, or in equal slices if it is too large."""
    count = table.num_rows
    parts = -(-count // SLICE_ROWS)
    if parts == 1:
        record = table_record(table, columns, inherited, key)
        if count == 1 and record.size > RECORD_BYTES_MAX:
            record = record._replace(fault=oversize_row(table, record.size))
        # The margin keeps a full slice in one piece when a handler adds a column.
        if count == 1 or record.size <= SLICE_BYTES * 3 // 2:
            yield record
            return
        parts = -(-record.size // SLICE_BYTES)
    size = -(-count // parts)
    for first in range(0, count, size):
        yield from _sliced(table.slice(first, size), columns, inherited, key)


def _compact(table: pa.Table) -> pa.Table:
    """Join the chunks, and drop unused dictionary values, which every slice would carry."""
    table = table.combine_chunks()
    for place, field in enumerate(table.schema):
        if pa.types.is_dictionary(field.type):
            column = table[place].combine_chunks()
            if column.dictionary.nbytes > SLICE_BYTES // 32:
                used = pc.unique(column.indices).drop_null().sort()
                indices = pc.index_in(column.indices, used).cast(field.type.index_type)
                column = pa.DictionaryArray.from_arrays(
                    indices, column.dictionary.take(used), ordered=field.type.ordered
                )
                table = table.set_column(place, field, column)
    return table
