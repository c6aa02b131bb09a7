"""The `rows` column of frames, and the record IDs of tables."""

from __future__ import annotations

from dataclasses import replace
from itertools import combinations

import pytest

from conveyor_sdk.carrier import Frame, MalformedFrame, Origin, loops
from conveyor_sdk.carrier.frame import from_records, merge_frames, write_u32
from conveyor_sdk.carrier.outputs import derive
from conveyor_sdk.carrier.requests import (
    record_field,
    split_read_response,
    split_transform_response,
)
from conveyor_sdk.carrier.table_paths import cut_paths, row_path
from conveyor_sdk.wire import record_pb2, source_pb2, tables_pb2, transform_pb2

RECORD = record_field(b"")
TABLE = record_pb2.Record(payload=b"x", table=tables_pb2.TableInfo(rows=300, key_column="é"))


def frame_of(*rows: int) -> Frame:
    lengths = write_u32([len(RECORD)] * len(rows))
    frame = from_records(RECORD * len(rows), lengths, Origin("p", "s", "0"), range(len(rows)))
    return replace(frame, rows_column=write_u32(rows) if any(rows) else b"")


def paths_of(*rows: int, by_key: bool = False) -> list[int]:
    made = frame_of(*rows)
    columns = made.body, made.lengths_column, [0] * len(rows)
    return list(derive(frame_of(0), *columns, "t", rows=write_u32(rows), by_key=by_key).paths)


def test_the_column_follows_its_records() -> None:
    frame = frame_of(5, 0, 0, 7)

    assert (frame.rows, frame.rows_at([0, 1])) == (14, 6)
    assert list(frame.select([0, 3]).table_rows) == [5, 7]
    assert frame.select([1, 2]).rows_column == b""
    assert [part.rows for part in frame.split(3, 1000)] == [7, 7]
    assert list(merge_frames([frame_of(0), frame]).table_rows) == [0, 5, 0, 0, 7]
    assert Frame.from_wire(frame.on_lane(1, 2, 3).to_wire()).rows_column == frame.rows_column


def test_a_column_of_the_wrong_size_is_rejected() -> None:
    frame = replace(frame_of(5, 0), rows_column=write_u32([5]))

    with pytest.raises(MalformedFrame, match="column rows has 4 bytes"):
        Frame.from_wire(frame.to_wire())


def test_the_forms_of_the_same_rows_share_no_path() -> None:
    forms = [paths_of(0, 0, 0), paths_of(2, 0), paths_of(1, 1, 1, by_key=True)]
    sources = [cut_paths([1])[:8], cut_paths([2])[:8], cut_paths([1, 1])[:8]]

    assert all(set(one).isdisjoint(other) for one, other in combinations(forms, 2))
    assert len(set(sources)) == 3
    assert len({0, row_path(0, 0), row_path(0, 1)}) == 3


def test_a_lone_table_of_one_row_has_the_path_of_the_row() -> None:
    assert paths_of(1) == paths_of(1, by_key=True) == paths_of(0)
    assert cut_paths([1]) == b""


def test_responses_report_the_rows_of_their_tables() -> None:
    outputs = transform_pb2.TransformResponse(records=[TABLE], parents=[0], rows=[300])
    cut = source_pb2.SourceBatch(
        partition="0", records=[TABLE], offsets=[309], rows=[300], first_offset=10
    )

    batch = split_read_response(source_pb2.ReadResponse(batch=cut).SerializeToString()).batch

    assert split_transform_response(outputs.SerializeToString()).rows == write_u32([300])
    assert batch is not None
    assert (batch.rows, batch.first_offset, list(batch.offsets)) == (write_u32([300]), 10, [309])


def test_the_loops_validate_a_table_without_protobuf() -> None:
    body = record_field(TABLE.SerializeToString())

    assert loops.record_lengths(body, 0, True) == write_u32([len(body)])
    assert loops.record_lengths(body[:-1] + b"\xff", 0, True) is None
