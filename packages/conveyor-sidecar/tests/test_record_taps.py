"""Tapping the records of a stage."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace

import pytest
from google.protobuf.timestamp_pb2 import Timestamp

from conveyor_grpc.errors import BusyError, InternalError, InvalidRequestError
from conveyor_grpc.wire import taps_pb2 as wire
from conveyor_sdk.carrier import Origin, from_records
from conveyor_sdk.carrier.requests import record_field
from conveyor_sdk.wire import record_pb2
from conveyor_sidecar import record_taps
from conveyor_sidecar.core.effects import CallService
from conveyor_sidecar.core.table import InstanceKey, StageKind
from conveyor_sidecar.record_taps import RecordTaps

ODD = record_pb2.Record(payload=b"x", event_time=Timestamp(seconds=2**60, nanos=10**9))
CALL = SimpleNamespace(peer=lambda: "ipv4:127.0.0.1:1")
pytestmark = pytest.mark.asyncio


def call(count: int, stage: str = "enrich") -> CallService:
    """Return a call with `count` records, keyed by their numbers."""
    fields = [
        record_field(record_pb2.Record(payload=b"x", key=str(n).encode()).SerializeToString())
        for n in range(count)
    ]
    lengths = b"".join(len(field).to_bytes(4, "little") for field in fields)
    frame = from_records(b"".join(fields), lengths, Origin("default/p", "in", "0"), range(count))
    instance = InstanceKey("default/p", stage, 0)
    return CallService(1, instance, 1, "service", StageKind.TRANSFORM, frame, 1, 1_000)


@asynccontextmanager
async def looking(taps: RecordTaps, **asked: object) -> AsyncIterator[AsyncIterator[object]]:
    """Open a tap, and yield its stream after the first message."""
    stream = taps.Tap(wire.TapRequest(pipeline="default/p", **asked), CALL)  # type: ignore[arg-type]
    await anext(stream)
    yield stream
    await stream.aclose()  # type: ignore[attr-defined]


async def test_a_filter_chooses_and_a_quick_flow_is_shown_in_part(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A tap counts all records of its stage, and shows a filtered, rate-limited sample."""
    monkeypatch.setattr(record_taps, "SHOWN_PER_S", 50)
    taps = RecordTaps()
    async with looking(taps, stages=["enrich"], filter='key == "7"') as stream:
        taps.look(call(3, stage="other"))
        taps.look(call(40))
        taps.look(call(40))
        seen = await anext(stream)
    assert [record.record.key for record in seen.records] == [b"7", b"7"]
    assert (seen.passed, seen.looked_at) == (80, 50)
    async with looking(taps) as stream:
        taps.look(call(120))
        assert len((await anext(stream)).records) == 50


async def test_a_record_that_cannot_be_shown_goes_its_way(monkeypatch: pytest.MonkeyPatch) -> None:
    """An out-of-range event time can be shown, and a decoding error ends only the tap."""
    taps = RecordTaps()
    odd = call(1)
    odd.frame = replace(odd.frame, body=record_field(ODD.SerializeToString()))
    async with looking(taps, filter="event_time > 0") as stream:
        taps.look(odd)
        assert (await anext(stream)).records[0].record == ODD
        monkeypatch.setattr(record_taps.closed_pb2, "RecordRun", None)
        taps.look(odd)
        taps.look(odd)
        with pytest.raises(InternalError):
            await anext(stream)


async def test_who_cannot_look_hears_why() -> None:
    """An invalid filter and an excess tap are rejected, and a closed tap frees its slot."""
    taps = RecordTaps()
    with pytest.raises(InvalidRequestError, match="invalid filter"):
        async with looking(taps, filter="key ="):
            pass
    for _ in range(record_taps.TAPS_MAX + 1):
        async with looking(taps):
            pass
    open_ones = [taps.Tap(wire.TapRequest(pipeline="p"), CALL) for _ in range(record_taps.TAPS_MAX)]  # type: ignore[arg-type]
    for one in open_ones:
        await anext(one)
    with pytest.raises(BusyError):
        async with looking(taps):
            pass


async def test_tables_count_as_their_rows_and_leave_key_filters_to_the_client() -> None:
    """The key of a table is not that of its rows."""
    table = record_pb2.Record(key=b"bucket", table={"rows": 300}).SerializeToString()
    field = record_field(table)
    tables = call(3)
    lengths, rows = (number.to_bytes(4, "little") * 3 for number in (len(field), 300))
    tables.frame = replace(tables.frame, body=field * 3, lengths_column=lengths, rows_column=rows)
    taps = RecordTaps()
    async with looking(taps, filter='key == "7"') as stream:
        taps.look(tables)
        seen = await anext(stream)
    assert (seen.passed, seen.looked_at, len(seen.records)) == (900, 600, 2)


async def test_the_audit_log_lists_the_records_that_were_sent(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """It omits records that the filter excluded, and those that the client never received."""
    taps = RecordTaps()
    async with looking(taps, filter='key != "3"') as stream:
        for count in (5, 2):
            taps.look(call(count))
            await anext(stream)
        taps.look(call(9))
    assert [line.what for line in caplog.records if line.name == "conveyor.audit"] == [
        "default/p (all stages)",
        "default/p/enrich, offsets 0-2,4 of in/0",
        "default/p/enrich, offsets 0-1 of in/0",
    ]
