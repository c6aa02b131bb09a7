"""Describe records that are tables, and open their rows if pyarrow is installed."""

from __future__ import annotations

from itertools import islice

from conveyor_operations.overview.figures import count, counted
from conveyor_sdk.errors import CodecError
from conveyor_sdk.wire import record_pb2


def row_count(record: record_pb2.Record) -> int:
    """Return the rows of a table, except those that became dead letters of their own."""
    return max(0, record.table.rows - len(set(record.skipped_rows)))


def table_summary(record: record_pb2.Record) -> str:
    """Describe a table without reading its payload."""
    rows, size = counted(count(row_count(record)), "row"), count(len(record.payload))
    return f"an Arrow table of {rows} and {size} bytes"


def rows_of(record: record_pb2.Record, rows_max: int) -> list[record_pb2.Record] | None:
    """Return the first rows of a table as JSON records.

    Returns:
        The rows, or None if pyarrow is not installed or cannot read the table.
    """
    try:
        from conveyor_sdk.tables import ipc, json_rows, row_metadata  # noqa: PLC0415
    except ImportError:
        return None
    skipped = set(record.skipped_rows)
    columns = row_metadata.Columns(record.table.key_column, record.table.event_time_column)
    shared = record_pb2.Record()
    shared.CopyFrom(record)
    for name in ("payload", "table", "skipped_rows"):
        shared.ClearField(name)
    try:
        table = ipc.decode(record.payload).slice(0, rows_max + len(skipped))
        found = json_rows.to_records(table, columns, shared.SerializeToString())
    except CodecError:
        return None
    kept = (place for place in range(table.num_rows) if place not in skipped)
    rows = []
    for place in islice(kept, rows_max):
        rows.append(record_pb2.Record.FromString(found.others[place]))
        rows[-1].payload = found.payloads[place]
    return rows
