"""Calls a SQL stage as a sidecar does, with event times in minutes after noon."""

import json
from datetime import UTC, datetime, timedelta
from itertools import count
from typing import Any

import pyarrow as pa

from conveyor_sdk.carrier import Origin, from_records
from conveyor_sdk.carrier.columns import write_u32
from conveyor_sdk.carrier.requests import record_field
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.tables import ipc
from conveyor_sdk.tables.row_metadata import Columns
from conveyor_sdk.tables.wire_records import table_record
from conveyor_sdk.wire import tables_pb2, transform_pb2
from conveyor_sdk.wire.record_pb2 import Call, Record
from conveyor_sdk.wire.transform_pb2 import TransformResponse

NOON = datetime(2024, 7, 1, 12, tzinfo=UTC)
OFFSETS = count()


def at(minute: int) -> datetime:
    """Return a time."""
    return NOON + timedelta(minutes=minute)


def table(*rows: tuple[int, object]) -> Record:
    """Return a table with the columns seen and n."""
    columns = {"seen": [at(minute) for minute, _ in rows], "n": [n for _, n in rows]}
    wire = table_record(pa.table(columns), Columns(event_time="seen"))
    record = Record.FromString(wire.others)
    record.payload = wire.payload
    return record


def record(minute: int, **fields: object) -> Record:
    """Return a JSON record."""
    return Record(payload=json.dumps({"seen": at(minute).isoformat(), **fields}).encode())


def call(
    stage: Any, watermark: int | None, *records: Record, as_json: bool = False
) -> TransformResponse:
    """Send new records."""
    context = Call(pipeline="shop", stage="query", dead_letter_routes=True)
    if not as_json:
        context.table_output = tables_pb2.TABLE_OUTPUT_WHOLE
    if watermark is not None:
        context.watermark.FromDatetime(at(watermark))
    fields = [record_field(one.SerializeToString()) for one in records]
    body, sizes = b"".join(fields), write_u32(list(map(len, fields)))
    frame = from_records(body, sizes, Origin("shop", "in", "0"), [next(OFFSETS) for _ in records])
    head = transform_pb2.TransformRequest(call=context, lineage=frame.lineage())
    request = TransformRequest.parse(head.SerializeToString() + body)
    return TransformResponse.FromString(stage.run_in_thread(stage.answer(request)))


def values(response: TransformResponse, *, failures: int = 0) -> list[Any]:
    """Return the column v of the results."""
    assert len(response.failures) == failures, response.failures
    found = []
    for one in response.records:
        if one.HasField("table"):
            found += ipc.decode(one.payload)["v"].to_pylist()
        elif one not in letters(response):
            found.append(json.loads(one.payload)["v"])
    return found


def letters(response: TransformResponse) -> list[Record]:
    """Return the dead letters of results that have failed."""
    return [one for one in response.records if one.type == "conveyor.unemitted"]


def bad_rows(response: TransformResponse) -> dict[int, str]:
    """Return why each row of the only table has failed."""
    (failure,) = response.failures
    return {one.row: one.reason for one in failure.rows}


def progress(response: TransformResponse) -> datetime:
    """Return the stage's output watermark."""
    return response.given_out.ToDatetime(UTC)
