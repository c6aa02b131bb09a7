"""What a transform emits when a clock ticks."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import Any

import pytest

from conveyor_sdk import Context, DefinitionError, Record, transform
from conveyor_sdk.clock import TICK, clock
from conveyor_sdk.databases import SqliteDatabase
from conveyor_sdk.state import State, tumbling
from conveyor_sdk.testing import run_pipeline, source_of

FIRST = datetime(2026, 1, 1, tzinfo=UTC)


def record(minute: int, kind: str = "") -> Record[object]:
    return Record({"n": 1}, type=kind, event_time=FIRST + timedelta(minutes=minute))


def test_windows_are_given_out_at_a_tick(target: Any) -> None:
    """A duplicated tick emits a window once, and never reaches the handler."""

    @transform(database=target.database)
    def per_hour(one: Record[dict[str, int]], state: State) -> None:
        assert one.type != TICK
        for hour in state.windows(tumbling("1h")).of("all", one.event_time):
            hour.value = (hour.value or 0) + one.value["n"]

    @per_hour.at_tick
    def totals(state: State) -> Iterator[int]:
        for hour in state.windows(tumbling("1h")).closed():
            yield hour.value

    minutes = [record(1), record(2), record(59, TICK), record(61, TICK), record(62, TICK)]
    done = run_pipeline(
        source_of(minutes), per_hour, batch=1, max_out_of_orderness=0, duplicate=True
    )
    assert done.written == [2]


def test_without_such_a_function_a_tick_is_a_record() -> None:
    """Without `at_tick`, a tick is a record whose value is its time."""

    @transform
    def seen(moment: datetime) -> str:
        return f"{moment:%H:%M}"

    ticks = [Record(FIRST, type=TICK)]
    assert run_pipeline(source_of(ticks), seen).written == [b"00:00"]


def test_a_function_that_cannot_be_called_is_refused(tmp_path: Any) -> None:
    """The decorator rejects an invalid or second `at_tick` function."""

    @transform(database=SqliteDatabase(tmp_path / "state.sqlite"))
    def count(value: int, state: State) -> None: ...

    with pytest.raises(DefinitionError, match="at_tick takes a function of state"):
        count.at_tick(lambda value: value)
    count.at_tick(lambda state: None)
    with pytest.raises(DefinitionError, match="already has an at_tick function"):
        count.at_tick(lambda state: None)


@pytest.mark.virtual_time
@pytest.mark.asyncio
async def test_a_clock_ticks_regularly_and_goes_on_where_it_is(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A clock skips missed ticks, and repeats none if the time is set back."""
    loop = asyncio.get_running_loop()
    virtual = SimpleNamespace(time_ns=lambda: round(loop.time() * 1e6) * 1_000)
    monkeypatch.setattr("conveyor_sdk.clock.time", virtual)
    context = Context("p", "clock", 1, {}, "s", 1)
    ticks = clock("50ms").open("0", None, context)
    found = [await anext(ticks) for _ in range(4)]
    offsets = [offset for _, offset in found]
    assert offsets == [*range(offsets[0], offsets[0] + 200, 50)]
    for tick, offset in found:
        assert tick.event_time == datetime.fromtimestamp(offset / 1000, UTC)
    await asyncio.sleep(0.2)
    assert (await anext(ticks))[1] >= offsets[-1] + 200
    ahead = offsets[-1] + 500
    for every in (50, 30, 100):  # Any interval resumes from the same time.
        _, offset = await anext(clock(f"{every}ms").open("0", ahead, context))
        assert offset % every == 0
        assert ahead <= offset < ahead + every


@pytest.mark.parametrize("has_end", [False, True])
def test_a_flush_skips_windows_without_output_and_is_the_default_at_the_end(has_end: bool) -> None:
    @transform
    def per_minute(one: Record[dict[str, int]], state: State) -> None:
        state.window(tumbling("1m"), key="all").value = 1

    @per_minute.at_flush
    def every_third(state: State) -> Iterator[int]:
        for window in state.windows(tumbling("1m")).closed(most=1):
            if window.start.minute % 3 == 0:
                yield window.start.minute

    if has_end:
        per_minute.at_end(lambda state: -1)
    with pytest.raises(DefinitionError, match="already has an at_flush function"):
        per_minute.at_tick(every_third)
    minutes = [*map(record, (1, 2, 3, 6)), record(6, TICK)]
    done = run_pipeline(source_of(minutes), per_minute, batch=1, max_out_of_orderness=0)
    assert done.written == [3, -1 if has_end else 6]


@pytest.mark.parametrize("decorator", ["at_flush", "at_tick", "at_end"])
def test_only_a_flush_asks_for_the_ticks_of_the_sidecar(decorator: str, tmp_path: Any) -> None:
    @transform(database=SqliteDatabase(tmp_path / "state.sqlite"))
    def count(value: int, state: State) -> None: ...

    getattr(count, decorator)(lambda state: None)
    assert asyncio.run(count.describe()).takes_ticks == (decorator == "at_flush")
