"""Outputs made from closed windows, due timers and unmatched join rows have their time and key."""

from __future__ import annotations

from collections import Counter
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


def in_order(windows):
    windows.sort(key=lambda window: window.key)
    return loop(windows)


EMITTERS = {
    "loop": loop,
    "nested": nested,
    "map": lambda windows: map(lambda window: window.value, windows),  # noqa: C417
    "sort": in_order,
    "dated": lambda windows: [
        Record(one.value, key=one.key, event_time=one.event_time) for one in windows
    ],
    "record": lambda windows: (Record(one.value, key=one.key) for one in windows),
}


@pytest.mark.long
@pytest.mark.parametrize("emit", EMITTERS)
def test_hours_are_counted_into_their_own_day(emit, caplog):
    sales = [at(hour + 0.5, key) for hour in (0, 22, 23, 24, 25, 47) for key in ("tea", "cup")]
    stages = summing("1h", EMITTERS[emit]), summing("1d", loop), seen
    assert times(run(sales, *stages)) == [
        (3, key, hour) for hour in (24, 48) for key in ("cup", "tea")
    ]
    assert not caplog.messages


def test_a_stage_without_at_end_holds_the_next_stage_back():
    """Open windows hold back the next stage, where a day's last hour would else be late."""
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


def by_start(windows):
    return (group for _, group in groupby(windows, key=lambda window: window.start))


def counted(windows):
    totals = Counter()
    for window in windows:
        totals[window.start] += window.value
    return totals.values()


def running(windows):
    start, total = None, 0
    for window in windows:
        if total and window.start != start:
            yield total
            total = 0
        start, total = window.start, total + window.value
    if total:
        yield total


UNKNOWN = {
    "length of a group": lambda windows: (len(list(group)) for group in by_start(windows)),
    "sum of a group": lambda windows: (sum(loop(group)) for group in by_start(windows)),
    "group of a generator": lambda windows: (
        len(list(group)) for group in by_start(one for one in windows)
    ),
    "list": lambda windows: [one.value for one in windows],
    "sorted": lambda windows: loop(sorted(windows, key=lambda window: window.key)),
    "counter": counted,
    "running total": running,
}


@pytest.mark.long
@pytest.mark.parametrize("disorder", [0, "1d"], ids=["closed by records", "closed by the end"])
@pytest.mark.parametrize("together", [False, True])
@pytest.mark.parametrize("emit", UNKNOWN)
def test_an_output_of_an_unknown_window_gets_one_warning(emit, together, disorder, caplog):
    sales = source_of([at(23), at(23.1, "cup"), at(24.1), at(24.2), at(26), at(27)])
    hours = summing("1h", UNKNOWN[emit], together=together)
    assert sum(run_pipeline(sales, hours, batch=1, max_out_of_orderness=disorder).written) >= 5
    (warning,) = caplog.messages
    assert "Set event_time on the output" in warning


def test_a_group_that_is_not_the_last_gets_the_warning_too(caplog):
    def first_only(windows):
        for group in by_start(windows):
            yield len(list(group))
            return

    sales = source_of([at(23), at(23.1, "cup"), at(24.1)])
    assert run_pipeline(sales, summing("1h", first_only), max_out_of_orderness="1d").written == [2]
    assert "may be a later one" in caplog.text


@pytest.mark.parametrize("together", [False, True])
def test_a_loop_may_skip_windows_without_a_warning(together, caplog):
    def large(windows):
        for window in windows:
            if window.value > 1:
                yield window.value

    sales = source_of([at(0.1), at(1.1), at(2.1, "cup"), at(2.2, "cup"), at(3.1)])
    done = run_pipeline(
        sales, summing("1h", large, together=together), seen, max_out_of_orderness="1d"
    )
    assert (times(done.written), caplog.messages) == ([(2, "cup", 3)], [])


def hours_of(state, **options):
    return state.windows(tumbling("1h")).closed(**options)


def leave_early(state):
    for window in hours_of(state):
        return window.value
    return None


READERS = {
    "sorted": lambda state: [*loop(sorted(hours_of(state), key=lambda window: window.start))],
    "together": lambda state: [*loop(hours_of(state, together=True))],
    "index": lambda state: (windows := hours_of(state)) and windows[-1].value,
    "left early": leave_early,
    "any": lambda state: any(timer.key == "tea" for timer in state.timers().due()),
    "zip": lambda state: [*zip(hours_of(state), state.timers().due(), strict=False)],
}


@pytest.mark.parametrize("read", READERS)
def test_a_record_keeps_its_key_and_time_after_reading_windows(read, caplog):
    @transform
    def own(record: Record[int], state):
        state.window(tumbling("1h"), key=record.key).value = 1
        state.timers().set(record.key, record.event_time + HOUR / 2)
        READERS[read](state)
        yield 0

    written = run([at(0.5), at(2, "cup"), at(2.25, "pot")], own, seen)
    assert times(written) == [(0, "tea", 0.5), (0, "cup", 2), (0, "pot", 2.25)]
    (warning,) = caplog.messages
    assert "gets the event time of the input record" in warning


@pytest.mark.parametrize("form", [int, lambda total: b"%d" % total], ids=["JSON", "bytes"])
def test_a_handler_of_batches_gets_the_warning(form, caplog):
    @transform
    def batches(records: list[Record[int]], state):
        for record in records:
            state.window(tumbling("1h"), key=record.key, time=record.event_time).value = 1
        return [form(sum(loop(hours_of(state))))] * len(records)

    assert sum(map(int, run([at(0.5), at(2), at(2.5)], batches))) == 1
    assert "Set event_time on the output" in caplog.text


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
