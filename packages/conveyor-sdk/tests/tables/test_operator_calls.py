"""Calls of `aggregate` that `run_pipeline` cannot make: redrives, and several instances."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from itertools import count as counter
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from harness.servers.postgresql import make_database

from conveyor_sdk.carrier import Origin, from_records
from conveyor_sdk.carrier.columns import write_u32
from conveyor_sdk.carrier.requests import record_field
from conveyor_sdk.destinations import PostgresDatabase, SqliteDatabase
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.state import tumbling
from conveyor_sdk.tables import aggregate, ipc, total
from conveyor_sdk.tables.row_metadata import Columns
from conveyor_sdk.tables.wire_records import table_record
from conveyor_sdk.wire import record_pb2, tables_pb2, transform_pb2

NOON = datetime(2024, 7, 1, 12, tzinfo=UTC)
OFFSETS = counter()


def at(minute: int) -> datetime:
    return NOON + timedelta(minutes=minute)


def row(minute: int, n: object) -> record_pb2.Record:
    wire = table_record(pa.table({"at": [at(minute)], "n": [n]}), Columns(event_time="at"))
    record = record_pb2.Record.FromString(wire.others)
    record.payload = wire.payload
    return record


def call(stage: Any, record: record_pb2.Record, watermark: int) -> transform_pb2.TransformResponse:
    context = record_pb2.Call(
        pipeline="shop",
        stage="sums",
        dead_letter_routes=True,
        table_output=tables_pb2.TABLE_OUTPUT_WHOLE,
    )
    context.watermark.FromDatetime(at(watermark))
    body = record_field(record.SerializeToString())
    frame = from_records(body, write_u32([len(body)]), Origin("shop", "in", "0"), [next(OFFSETS)])
    head = transform_pb2.TransformRequest(call=context, lineage=frame.lineage())
    request = TransformRequest.parse(head.SerializeToString() + body)
    return transform_pb2.TransformResponse.FromString(stage.run_in_thread(stage.answer(request)))


def sums(response: transform_pb2.TransformResponse) -> list[object]:
    assert not response.failures
    return [n for one in response.records for n in ipc.decode(one.payload)["n"].to_pylist()]


def test_an_overflowing_window_is_redriven_after_its_column_has_widened(tmp_path: Path) -> None:
    with closing(SqliteDatabase(tmp_path / "state.sqlite")) as database:
        stage = aggregate("sums", window=tumbling("1h"), database=database, n=total("n"))
        for _ in range(2):
            assert sums(call(stage, row(0, 2**62), 0)) == []
        (letter,) = call(stage, row(70, 1), 60).records
        assert sums(call(stage, row(70, Decimal("0.5")), 60)) == []
        assert sums(call(stage, letter, 60)) == [2**63]
        assert sums(call(stage, letter, 60)) == []  # A duplicate of the dead letter.
        assert sums(call(stage, row(130, Decimal(1)), 120)) == [Decimal("1.5")]


@pytest.mark.long
def test_concurrent_instances_count_each_row_once(postgresql: Any) -> None:
    """Each advances the watermark while the other is adding rows to the windows that close."""
    uri = make_database(postgresql, "operator_instances")

    def instance(lag: int) -> list[transform_pb2.TransformResponse]:
        with closing(PostgresDatabase(uri)) as database:
            stage = aggregate("sums", window=tumbling("1h"), database=database, n=total("n"))
            return [call(stage, row(minute, 1), minute - lag) for minute in range(0, 600, 30)]

    with ThreadPoolExecutor(2) as pool:
        responses = [one for some in pool.map(instance, [0, 30]) for one in some]
    with closing(PostgresDatabase(uri)) as database:
        stage = aggregate("sums", window=tumbling("1h"), database=database, n=total("n"))
        responses.append(call(stage, row(700, 1), 700))
    failures = [failure for one in responses for failure in one.failures]
    assert all(" is late: " in failure.rows[0].reason for failure in failures)
    windows = pa.concat_tables(
        [ipc.decode(out.payload) for one in responses for out in one.records]
    )
    assert sorted(windows["window_start"].to_pylist()) == [at(60 * hour) for hour in range(10)]
    assert sum(windows["n"].to_pylist()) + len(failures) == 40
