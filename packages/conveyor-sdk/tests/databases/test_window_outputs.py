"""Outputs made from closed windows, due timers and unmatched join rows have their time and key."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from itertools import groupby

import pytest

from conveyor_sdk import Record, transform
from conveyor_sdk.state import advice, tumbling
from conveyor_sdk.testing import run_pipeline, source_of

START = datetime(2026, 1, 1, tzinfo=UTC)
HOUR, TICK = timedelta(hours=1), timedelta(microseconds=1)


@pytest.fixture(autouse=True)
def no_earlier_warnings(monkeypatch):
    monkeypatch.setattr(advice, "_issued", set())


@transform
def seen(record: Record[object]):
    return [record.value, record.key.decode(), (record.event_time - START) / HOUR, record.type]


def at(hour, key="tea", kind=""):
    return Record(1, key=key, type=kind, event_time=START + hour * HOUR)


def run(records, *stages, **options):
    done = run_pipeline(source_of(records), *stages, batch=1, max_out_of_orderness=0, **options)
    assert not done.dead_letters
    return done.written


def times(written):
    return [(value, key, round(hour, 6)) for value, key, hour, _ in written]


def summing(size, emit, *, ends=True, together=False):
    def closed(state):
        yield from emit(state.windows(tumbling(size)).closed(together=together))

    @transform(name=f"per-{size}")
    def add(record: Record[int], state):
        window = state.window(tumbling(size), key=record.key)
        window.value = (window.value or 0) + record.value
        yield from closed(state)

    if ends:
        add.at_end(closed)
    return add


def loop(windows):
    for window in windows:
        yield window.value


def nested(windows):
    for window in windows:
        yield window.value + 0 * sum(other.value for other in windows)


EMITTERS = {
    "loop": loop,
    "nested": nested,
    "map": lambda windows: map(lambda window: window.value, windows),  # noqa: C417
    "sorted": lambda windows: loop(sorted(windows, key=lambda window: window.key)),
    "record": lambda windows: (Record(one.value, key=one.key) for one in windows),
}


@pytest.mark.parametrize("emit", EMITTERS)
def test_hours_are_counted_into_their_own_day(emit):
    sales = [at(hour + 0.5, key) for hour in (0, 22, 23, 24, 25, 47) for key in ("tea", "cup")]
    stages = summing("1h", EMITTERS[emit]), summing("1d", loop), seen
    assert times(run(sales, *stages)) == [
        (3, key, hour) for hour in (24, 48) for key in ("cup", "tea")
    ]


def test_a_stage_without_at_end_holds_the_next_stage_back():
    """Otherwise the last hour of a day would be late there."""
    sales = [at(hour + 0.5) for hour in (0, 23, 24, 25, 47, 48, 49, 50)]
    assert run(sales, summing("1h", loop, ends=False), summing("1d", loop))[:2] == [2, 3]


def test_the_time_is_the_last_microsecond_unless_the_output_has_one():
    @transform
    def exact(record: Record[int]):
        return record.event_time

    def dated(windows):
        return (Record(one.value, event_time=one.start) for one in windows)

    assert run([at(0.5)], summing("1h", loop), exact) == [(START + HOUR - TICK).isoformat()]
    assert run([at(0.5)], summing("1h", dated), exact) == [START.isoformat()]


def test_a_group_gets_its_own_time_though_groupby_reads_ahead():
    def highest(windows):
        for _, group in groupby(windows, key=lambda window: window.end):
            values = [window.value for window in group]
            yield max(values)
            yield min(values)

    sales = [at(0.1), at(0.2), at(0.3, "cup"), at(1.5), at(2.5)]
    stages = summing("1h", highest, together=True), seen
    done = run_pipeline(source_of(sales), *stages, max_out_of_orderness="1d")
    assert [(value, hour) for value, _, hour in times(done.written)] == [
        *[(2, 1), (1, 1)],
        *[(1, 2), (1, 2)],
        *[(1, 3), (1, 3)],
    ]


def test_other_outputs_keep_the_time_and_key_of_their_record(caplog):
    @transform
    def both(record: Record[int], state):
        yield -1
        state.window(tumbling("1h"), key=record.key).value = 1
        yield from loop(state.windows(tumbling("1h")).closed())
        yield -2

    assert times(run([at(0.5), at(2, "cup"), at(2.5, "pot")], both, seen))[-3:] == [
        (-1, "pot", 2.5),
        (1, "tea", 1),
        (-2, "pot", 2.5),
    ]
    assert not caplog.records


def test_an_output_outside_the_loop_gets_one_warning(caplog):
    collected = summing("1h", lambda windows: [one.value for one in windows], ends=False)
    run([at(hour) for hour in range(5)], collected)
    (warning,) = caplog.messages
    assert "yield it inside the loop, or set Record(value, event_time=...)" in warning


def test_a_plain_function_may_return_from_the_loop():
    @transform
    def first(record: Record[int], state):
        state.window(tumbling("1h"), key=record.key).value = 1
        for window in state.windows(tumbling("1h")).closed(1):
            return [window.start.hour]
        return None

    assert times(run([at(0.5), at(2, "cup"), at(2.5, "cup")], first, seen)) == [([0], "tea", 1)]


def test_timers_and_unmatched_rows_have_their_own_time_and_key():
    def join(state):
        return state.join("order", "payment", within="1h", outer="left")

    def over(state):
        for _key, _time, value in state.timers().due():
            yield [value]
        for pair in join(state).unmatched():
            yield [pair.right]

    @transform
    def waits(record: Record[int], state):
        state.timers().set((record.key.decode(), 7), record.event_time + HOUR / 2, "due")
        join(state).add(record)
        yield from over(state)

    waits.at_end(over)
    written = times(run([at(hour, key, "order") for hour, key in enumerate("abcd")], waits, seen))
    assert sorted(written, key=lambda row: row[2]) == [
        row
        for hour, key in enumerate("abcd")
        for row in (([None], key, hour), (["due"], f'["{key}",7]', hour + 0.5))
    ]


def test_a_window_that_a_tick_closes_is_not_a_tick():
    hours = summing("1h", loop, ends=False)
    hours.at_tick(lambda state: next(loop(state.windows(tumbling("1h")).closed(1)), None))
    written = run([at(0.5)], hours, seen, tick="20m", silence="3h")
    assert [row for row in written if row[0] == 1] == [[1, "tea", pytest.approx(1), ""]]
