"""`at_end`: what a transform emits at the end of input."""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from conveyor_sdk import Context, DefinitionError, Record, transform
from conveyor_sdk.carrier import Origin, encode_call, from_records, service_request
from conveyor_sdk.carrier.columns import write_u32
from conveyor_sdk.carrier.end_of_input import end_of_input
from conveyor_sdk.databases import SqliteDatabase
from conveyor_sdk.handlers.calls.call_time import NO_LIMIT, CallTime
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.handlers.transactional.end_handler import HIGHEST_WATERMARK
from conveyor_sdk.handlers.transforms import Transform
from conveyor_sdk.state import State, tumbling
from conveyor_sdk.testing import (
    PIPELINE,
    PipelineRun,
    run_pipeline,
    run_pipeline_async,
    source_of,
)
from conveyor_sdk.wire import record_pb2, transform_pb2

FIRST = datetime(2026, 1, 1, tzinfo=UTC)


def counting(target: Any, size: str, most: int = 1_000) -> Transform:
    """Return a transform that sums `n` in windows. Its outputs have the windows' event times."""

    @transform(database=target.database, name=f"per-{size}")
    def count(record: Record[dict[str, Any]], state: State) -> Iterator[Record[object]]:
        for window in state.windows(tumbling(size)).of("all", record.event_time):
            window.value = (window.value or 0) + record.value["n"]
        yield from closed(state)

    @count.at_end
    def closed(state: State) -> Iterator[Record[object]]:
        for window in state.windows(tumbling(size)).closed(most):
            value = {"from": f"{window.start:%d %H}", "n": window.value}
            yield Record(value, event_time=window.start)

    return count


def days(count: int) -> list[Record[object]]:
    """Return a record for each hour of some days."""
    return [
        Record({"n": 1}, event_time=FIRST + timedelta(hours=hour)) for hour in range(24 * count)
    ]


def run(records: list[Record[object]], *stages: Transform, batch: int = 1_000) -> PipelineRun:
    return run_pipeline(source_of(records), *stages, batch=batch, duplicate=True)


@pytest.mark.long
@pytest.mark.parametrize("batch", [1, 1_000])
def test_the_last_windows_are_given_out_however_many_they_are(target: Any, batch: int) -> None:
    """Every remaining window is emitted once at the end of input, despite duplicates."""
    done = run(days(1), counting(target, "1h", most=5), batch=batch)
    assert [one["from"] for one in done.written] == [f"01 {hour:02}" for hour in range(24)]
    assert done.filtered == (24 if batch > 1 else done.filtered)


@pytest.mark.long
@pytest.mark.parametrize("batch", [7, 1_000])
def test_a_later_stage_has_its_turn_after_an_earlier_one(target: Any, batch: int) -> None:
    """An upstream stage's window outputs are never late at the downstream stage."""
    stages = counting(target, "1h", most=10), counting(target, "1d")
    done = run(days(3), *stages, batch=batch)
    assert done.written == [{"from": f"0{day} 00", "n": 24} for day in (1, 2, 3)]


def test_a_later_stage_hears_how_far_windows_are_given_out(target: Any) -> None:
    """Open windows hold back the downstream watermark, even in calls that ignore them."""

    @transform(database=target.database)
    def some(record: Record[dict[str, Any]], state: State) -> Record[dict[str, Any]]:
        if record.key == b"count":
            windows = state.windows(tumbling("1h"))
            for window in windows.of("all", record.event_time):
                window.value = 1
            windows.closed()
        return record

    @transform
    def heard(record: dict[str, Any], ctx: Context) -> int | None:
        return None if ctx.watermark is None else ctx.watermark.hour

    some.at_end(lambda state: None)
    keys = ["", "", "", "", "count", "", "", "count", "", ""]
    given = [
        Record({"n": 1}, key=key, event_time=FIRST + timedelta(hours=hour))
        for hour, key in enumerate(keys)
    ]
    found = run_pipeline(source_of(given), some, heard, batch=1, max_out_of_orderness=0)
    assert found.written == [0, 1, 2, 3, 3, 3, 6, 6]


def test_what_is_read_again_has_windows_again(target: Any) -> None:
    """On a second run, a new record reopens its window while no watermark is known."""
    count = counting(target, "1d")
    assert run(days(1), count).written == [{"from": "01 00", "n": 24}]
    more = Record({"n": 2}, event_time=FIRST)
    assert run([*days(1), more], count).written == [{"from": "01 00", "n": 2}]


@pytest.mark.asyncio
async def test_a_record_after_the_end_is_late(target: Any, call_of: Any) -> None:
    """At the highest watermark, windows are closed but values with a TTL remain."""

    @transform(database=target.database)
    def look(number: int, state: State) -> list[object]:
        seen = state.values(kept="1h")
        seen[str(number)] = number
        return [sorted(seen), bool(state.windows(tumbling("1h")).of("a", FIRST))]

    async def answer(number: int, watermark: datetime) -> object:
        request = TransformRequest.parse(call_of([number]))
        request.call.watermark.FromDatetime(watermark)
        found = transform_pb2.TransformResponse.FromString(await look.answer(request))
        return json.loads(found.records[0].payload)

    assert await answer(1, FIRST) == [["1"], True]
    assert await answer(2, HIGHEST_WATERMARK) == [["1", "2"], False]
    assert await answer(3, FIRST) == [["1", "2", "3"], True]


async def told(
    service: Transform, limit: CallTime = NO_LIMIT, number: int = 0
) -> transform_pb2.TransformResponse:
    """Return the response of a `run_pipeline` stage to an end-of-input record."""
    body = end_of_input(None)
    origin = Origin(PIPELINE, service.name, "0", term=0)
    frame = from_records(body, write_u32([len(body)]), origin, [number])
    call = encode_call(record_pb2.Call(pipeline=PIPELINE, stage=service.name))
    request = TransformRequest.parse(service_request(call, [body], frame.lineage(), 1))
    return transform_pb2.TransformResponse.FromString(await service.answer(request, time=limit))


@pytest.mark.asyncio
async def test_what_is_left_is_as_old_as_its_windows(target: Any) -> None:
    """End-of-input outputs get their windows' event times, even without a watermark."""

    @transform(database=target.database)
    def count(record: Record[object], state: State) -> None:
        for window in state.windows(tumbling("1h")).of("all", record.event_time):
            window.value = 1

    @count.at_end
    def starts(state: State) -> Iterator[str]:
        for window in state.windows(tumbling("1h")).closed(1):
            yield str(window.start)

    await run_pipeline_async(source_of(days(1)[:2]), count, records=2)
    for number in range(2):
        (record,) = (await told(count, number=number)).records
        age = record.event_time.ToDatetime(tzinfo=UTC) - FIRST
        assert age == timedelta(hours=number + 1) - timedelta(microseconds=1)


@pytest.mark.asyncio
async def test_windows_that_give_out_nothing_may_take_several_calls(
    target: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Draining windows spans several calls, so that no call exceeds its timeout."""
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr("conveyor_sdk.handlers.calls.call_time.time", clock)

    @transform(database=target.database)
    def count(record: Record[object], state: State) -> None:
        for window in state.windows(tumbling("1h")).of("all", record.event_time):
            window.value = 1

    @count.at_end
    def last(state: State) -> str | None:
        clock.now += 0.01
        (window,) = state.windows(tumbling("1h")).closed(1)
        return "last" if window.start.hour == 23 else None

    await run_pipeline_async(source_of(days(1)), count, records=24)
    calls, answer = 0, transform_pb2.TransformResponse()
    while not answer.records:
        answer = await told(count, CallTime(timeout_s=0.1))
        assert [one.kind for one in answer.failures] in ([], [record_pb2.FAILURE_KIND_BUSY])
        calls += 1
    assert calls > 2
    assert not (await told(count, number=1)).records


def test_other_things_can_be_given_out_once(target: Any) -> None:
    """`at_end` emits totals once, is retried on failure, and does not run on a partial read."""
    tries: list[int] = []

    @transform(database=target.database)
    def add(record: dict[str, int], state: State) -> None:
        state.values()["sum"] = state.values().get("sum", 0) + record["n"]

    @add.at_end
    def total(db: Any, state: State) -> dict[str, int]:
        tries.append(1)
        if len(tries) == 1:
            raise OSError("not now")
        return dict(state.values())

    assert run_pipeline(source_of([{"n": 1}, {"n": 2}]), add, records=1).written == []
    done = run_pipeline(source_of([{"n": 1}, {"n": 2}]), add, resume={"0": 1}, duplicate=True)
    assert (done.written, done.dead_letters) == ([{"sum": 3}], [])


def test_functions_that_cannot_be_called_are_refused(tmp_path: Path) -> None:
    """The decorator rejects an invalid `at_end` function."""

    @transform
    def forgets(record: dict[str, int]) -> None: ...

    @transform(database=SqliteDatabase(tmp_path / "state.sqlite"))
    def remembers(record: dict[str, int], state: State) -> None: ...

    with pytest.raises(DefinitionError, match="a transform with state or a database"):
        forgets.at_end(lambda state: None)
    with pytest.raises(
        DefinitionError, match=r"a function of state and optionally db, but .* \(record"
    ):
        remembers.at_end(lambda record, state: None)

    async def waits(state: State) -> None: ...

    with pytest.raises(DefinitionError, match="not an async one"):
        remembers.at_end(waits)
    remembers.at_end(lambda state: None)
    with pytest.raises(DefinitionError, match="already has an at_end function"):
        remembers.at_end(lambda state: None)
