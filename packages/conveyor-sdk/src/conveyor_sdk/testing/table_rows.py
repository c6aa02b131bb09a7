"""What a test run needs to know about tables. Arrow is imported only when there is one."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any

from conveyor_sdk.carrier import Frame
from conveyor_sdk.carrier.columns import write_u32
from conveyor_sdk.wire import closed_pb2, record_pb2


def records_of(frame: Frame) -> Sequence[record_pb2.Record]:
    """Parse the records of a frame."""
    return closed_pb2.RecordRun.FromString(frame.body).records


def row_count(record: record_pb2.Record) -> int:
    """Return the number of rows that a record stands for."""
    return record.table.rows - len(record.skipped_rows) if record.HasField("table") else 1


def rows_of(payload: bytes, skipped: Collection[int] = ()) -> list[dict[str, Any]]:
    """Return the rows of a table's payload as dictionaries."""
    from conveyor_sdk.tables import ipc  # noqa: PLC0415 - it imports Arrow

    return [row for at, row in enumerate(ipc.decode(payload).to_pylist()) if at not in skipped]


def with_skipped(frame: Frame, rows: Mapping[int, Sequence[int]]) -> Frame:
    """Add rows to the `skipped_rows` of a frame's tables, given by their index in the frame."""
    records = records_of(frame)
    for place, skipped in rows.items():
        records[place].skipped_rows.extend(skipped)
    bodies = [closed_pb2.RecordRun(records=[one]).SerializeToString() for one in records]
    return replace(frame, body=b"".join(bodies), lengths_column=write_u32(map(len, bodies)))
