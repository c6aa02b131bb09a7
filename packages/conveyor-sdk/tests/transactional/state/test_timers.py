"""Event-time timers: an unpaid order gets exactly one reminder, in both databases."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from conveyor_sdk import Record, transform
from conveyor_sdk.handlers.transforms import Transform
from conveyor_sdk.state import State
from conveyor_sdk.testing import run_pipeline, source_of

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)


def at(minute: int, **value: Any) -> Record:
    """Return a record whose event time is `minute` minutes after noon."""
    return Record(value, event_time=NOON + timedelta(minutes=minute))


def reminding(target: Any, most: int = 1_000) -> Transform:
    """Return a transform that names orders which were not paid within ten minutes."""

    @transform(database=target.database)
    def remind(record: Record[dict[str, Any]], state: State) -> Iterator[object]:
        timers, order = state.timers("overdue"), record.value["order"]
        assert record.event_time is not None
        if record.value.get("paid"):
            timers.cancel(order)
        else:
            timers.set(order, record.event_time + timedelta(minutes=10), record.value.get("of"))
        yield from overdue(state)

    @remind.at_end
    def overdue(state: State) -> Iterator[object]:
        for timer in state.timers("overdue").due(most):
            yield [timer.key, (timer.time - NOON) // timedelta(minutes=1), timer.value]

    return remind


@pytest.mark.parametrize("most", [1, 1_000])
def test_what_is_due_is_told_once(target: Any, most: int) -> None:
    """Timers fire once unless cancelled or replaced, and the rest fire at the end of input."""
    records = [
        at(0, order="a", of="Ada"),
        at(1, order="b"),
        at(2, order="c"),
        at(5, order="b", paid=True),
        at(6, order="c", of="Cleo"),
        at(12, order=["d", 1]),
        at(13, order="never", paid=True),
        at(17, order="e"),
        at(18, order="f"),
    ]
    done = run_pipeline(
        source_of(records),
        reminding(target, most),
        batch=1,
        max_out_of_orderness=0,
        duplicate=True,
    )
    assert not done.dead_letters
    assert done.written == [
        ["a", 10, "Ada"],
        ["c", 16, "Cleo"],
        [["d", 1], 22, None],
        ["e", 27, None],
        ["f", 28, None],
    ]


def test_a_timer_that_sets_the_next_one_ends_with_the_input(target: Any) -> None:
    """A timer that is set after the end of input never fires, not even on a later run."""

    @transform(database=target.database)
    def beat(record: Record[dict[str, Any]], state: State) -> Iterator[object]:
        assert record.event_time is not None
        if record.value:
            state.timers().set("beat", record.event_time + timedelta(minutes=10))
        yield from beats(state)

    @beat.at_end
    def beats(state: State) -> Iterator[object]:
        for timer in state.timers().due():
            yield (timer.time - NOON) // timedelta(minutes=1)
            state.timers().set(timer.key, timer.time + timedelta(minutes=10))

    def run(*records: Record) -> list[object]:
        return run_pipeline(source_of(records), beat, batch=1, max_out_of_orderness=0).written

    assert run(at(0, sets=True), at(12), at(13)) == [10, 20]
    assert run(at(50), at(51)) == []


def test_a_timer_needs_a_time_zone_and_a_name(target: Any) -> None:
    """A timer without a time zone or with an empty name is rejected."""

    @transform(database=target.database)
    def careless(value: int, state: State) -> None:
        state.timers("" if value else "a").set("key", datetime(2026, 1, 1))

    done = run_pipeline(source_of([0, 1]), careless, attempts=1)
    reasons = sorted(letter.reason for letter in done.dead_letters)
    assert "has no time zone" in reasons[0]
    assert "a state's name cannot be empty" in reasons[1]
