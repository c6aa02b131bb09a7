"""`state.window`, the window of the current record, in both databases."""

from __future__ import annotations

import operator
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from secrets import token_hex
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from conveyor_sdk import Record, transform
from conveyor_sdk.state import Late, State, session, sliding, tumbling
from conveyor_sdk.testing import run_pipeline, source_of

NOON = datetime(2020, 1, 1, 12, tzinfo=UTC)
SECOND = timedelta(seconds=1)


def at(second: int, key: str = "a") -> Record:
    """Return a record whose event time is `second` seconds after noon."""
    return Record(second, key=key, event_time=NOON + second * SECOND)


@pytest.mark.long
@pytest.mark.parametrize(
    "target", ["sqlite", pytest.param("postgresql", marks=pytest.mark.long)], indirect=True
)
@settings(
    max_examples=12, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture]
)
@given(
    steps=st.lists(st.tuples(st.integers(-90, 90), st.sampled_from("ab")), min_size=8, max_size=25),
    batch=st.sampled_from([1, 4, 50]),
)
def test_counts_are_those_of_plain_python(
    target: Any, steps: list[tuple[int, str]], batch: int
) -> None:
    """Counts match the model with disordered, late and duplicated records."""
    watermarks = {}

    @transform(name=f"t{token_hex(8)}", database=target.database)
    def per_minute(record, state: State):
        watermarks[len(watermarks)] = state.watermark
        try:
            window = state.window(tumbling("1m"), key=record.key)
        except Late:
            yield ["late", record.value, 0]
        else:
            window.value = (window.value or 0) + 1
        yield from counts(state)

    @per_minute.at_end
    def counts(state: State) -> Iterator[object]:
        for window in state.windows(tumbling("1m")).closed():
            yield [window.key, (window.start - NOON) // SECOND, window.value]

    happened = [(20 * place + shift, key) for place, (shift, key) in enumerate(steps)]
    source = source_of([at(*one) for one in happened])
    run = run_pipeline(source, per_minute, batch=batch, max_out_of_orderness=0, duplicate=True)
    late, counted = [], Counter()
    for place, (second, key) in enumerate(happened):
        start = second - second % 60
        if watermarks[place] and NOON + (start + 60) * SECOND <= watermarks[place]:
            late.append(["late", second, 0])
        else:
            counted[key, start] += 1
    assert sorted(run.written) == sorted(late + [[*one, count] for one, count in counted.items()])


def test_a_late_record_that_nobody_catches_is_a_dead_letter(target: Any) -> None:
    """An uncaught Late dead-letters its record at once, with the remedy."""

    @transform(database=target.database)
    def visits(second: int, state: State) -> int:
        window = state.window(session("1m", merge=operator.add), key="a")
        window.value = (window.value or 0) + 1
        return window.value

    source = source_of([at(0), at(30), at(300), at(301), at(100), at(302)])
    run = run_pipeline(source, visits, batch=2, max_out_of_orderness=0)
    assert run.written == [1, 2, 1, 2, 3]
    (letter,) = run.dead_letters
    assert letter.attempts == 1
    assert "12:01:40+00:00 is late: its window of session 1m is closed. Catch Late" in letter.reason


def test_where_there_is_not_one_window_it_says_what_to_use(target: Any) -> None:
    """`state.window` explains what to use for sliding windows and in batch handlers."""

    @transform(database=target.database)
    def overlapping(second: int, state: State) -> None:
        state.window(sliding("2m", every="1m"), key="a")

    @transform(database=target.database)
    def batched(records: list[Record[int]], state: State) -> list[int]:
        (record,) = records
        time = {"time": record.event_time} if record.value else {}
        return [state.window(tumbling("1m"), key="a", **time).start.minute]

    (letter,) = run_pipeline(source_of([at(0)]), overlapping, attempts=1).dead_letters
    assert "use state.windows(kind).of(key, time)" in letter.reason
    run = run_pipeline(source_of([at(0), at(70)]), batched, attempts=1, batch=1)
    assert run.written == [1]
    assert "time=record.event_time" in run.dead_letters[0].reason
