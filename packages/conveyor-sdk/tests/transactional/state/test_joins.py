"""A join finds the pairs that plain Python finds among all records, in both databases."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from secrets import token_hex
from typing import Any

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from conveyor_sdk import Record, transform
from conveyor_sdk.handlers.transforms import Transform
from conveyor_sdk.state import Late, Pair, State, tumbling
from conveyor_sdk.state.backends.state_table import STATE
from conveyor_sdk.testing import run_pipeline, source_of

NOON = datetime(2020, 1, 1, 12, tzinfo=UTC)
SECOND = timedelta(seconds=1)
Event = tuple[int, str, str]
"""Second, type and key. The record's value is its index in the list."""

events = st.lists(
    st.tuples(st.integers(-3, 3), st.sampled_from(["order", "payment"]), st.sampled_from("aab")),
    min_size=8,
    max_size=30,
).map(lambda some: [(place // 2 + one[0], *one[1:]) for place, one in enumerate(some)])


def records(happened: Sequence[Event]) -> list[Record]:
    """Return the events as source records."""
    return [
        Record(place, type=kind, key=key, event_time=NOON + second * SECOND)
        for place, (second, kind, key) in enumerate(happened)
    ]


def told(pair: Pair) -> list[object]:
    """Return a pair with seconds for its times."""
    return [*pair[:3], *[time and (time - NOON) // SECOND for time in pair[3:]]]


def joining(
    target: Any, most: int = 1_000, watermarks: dict[int, int] | None = None, **options: Any
) -> Transform:
    """Return a transform that emits pairs and late records, and records the watermarks."""

    @transform(name=f"t{token_hex(8)}", database=target.database)
    def paid(record: Record[int], state: State) -> Iterator[object]:
        if watermarks is not None and state.watermark is not None:
            watermarks[record.value] = (state.watermark - NOON) // SECOND
        try:
            yield from map(told, state.join("order", "payment", **options).add(record))
        except Late:
            yield ["late", record.value]
        yield from alone(state)

    @paid.at_end
    def alone(state: State) -> Iterator[object]:
        for pair in state.join("order", "payment", **options).unmatched(most):
            yield Record(told(pair), event_time=pair.left_time or pair.right_time)

    return paid


def plain(
    happened: Sequence[Event], within: tuple[int, int], outer: str | None, since: dict[int, int]
) -> list[object]:
    """Compute the expected outputs by comparing each order with each payment."""
    found: list[Any] = []
    sides: dict[str, list[tuple[int, int, str]]] = {"order": [], "payment": []}
    for place, (second, kind, key) in enumerate(happened):
        if second < since.get(place, second):
            found.append(["late", place])
        else:
            sides[kind].append((place, second, key))
    pairs = [
        [key, order, payment, ordered, paid]
        for order, ordered, key in sides["order"]
        for payment, paid, other in sides["payment"]
        if key == other and ordered - within[0] <= paid <= ordered + within[1]
    ]
    matched = {place for pair in pairs for place in pair[1:3]}
    if outer in ("left", "full"):
        found += [[k, one, None, t, None] for one, t, k in sides["order"] if one not in matched]
    if outer in ("right", "full"):
        found += [[k, None, one, None, t] for one, t, k in sides["payment"] if one not in matched]
    return found + pairs


@pytest.mark.long
@pytest.mark.parametrize(
    "target", ["sqlite", pytest.param("postgresql", marks=pytest.mark.long)], indirect=True
)
@settings(
    max_examples=25, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture]
)
@given(
    happened=events,
    within=st.tuples(st.integers(0, 3), st.integers(0, 3)),
    outer=st.sampled_from([None, "left", "right", "full"]),
    pace=st.tuples(st.sampled_from([1, 4, 50]), st.sampled_from([1, 1_000])),
    lateness=st.sampled_from([0, 2, 6]),
)
@example(  # Matches at the very end of the interval, and after the partner has expired.
    happened=[
        *[(0, "order", "a"), (0, "order", "a"), (2, "order", "b"), (2, "payment", "a")],
        *[(2, "order", "c"), (3, "payment", "c"), (4, "order", "d"), (9, "order", "d")],
    ],
    within=(0, 2),
    outer="full",
    pace=(1, 1),
    lateness=0,
)
def test_the_pairs_are_those_of_plain_python(
    target: Any,
    happened: list[Event],
    within: tuple[int, int],
    outer: str | None,
    pace: tuple[int, int],
    lateness: int,
) -> None:
    """The join matches the model with disordered, late, duplicate and simultaneous records."""
    batch, most = pace
    reach = within[0] * SECOND, within[1] * SECOND
    watermarks: dict[int, int] = {}
    paid = joining(
        target, most, watermarks, within=reach, outer=outer, lateness=lateness * SECOND or None
    )
    run = run_pipeline(
        source_of(records(happened)), paid, batch=batch, max_out_of_orderness=0, duplicate=True
    )
    assert not run.dead_letters
    since = {place: watermark - lateness for place, watermark in watermarks.items()}
    wanted = plain(happened, within, outer, since)
    assert sorted(map(json.dumps, run.written)) == sorted(map(json.dumps, wanted))


@pytest.mark.long
@pytest.mark.parametrize("outer", [None, "full"])
def test_the_watermark_bounds_what_is_kept(target: Any, outer: str | None) -> None:
    """Join rows expire with the watermark, although their keys never recur."""
    happened = [(one, ("order", "payment")[one % 2], str(one // 2)) for one in range(750)]
    paid = joining(target, within="10s", outer=outer)
    source = source_of(records(happened))
    run = run_pipeline(source, paid, records=750, batch=250, max_out_of_orderness=0)
    assert len(run.written) == 375
    with target.database.transaction() as transaction:
        ((kept,),) = transaction.execute(f"SELECT count(*) FROM {STATE} WHERE name <> ''", ())
    assert 0 < kept <= 250 + 11


@pytest.mark.long
@pytest.mark.parametrize("outer", [None, "left"])
def test_windows_behind_a_join_close_and_miss_nothing(target: Any, outer: str | None) -> None:
    """Downstream windows wait only for join rows that may still be emitted unmatched."""

    @transform(database=target.database)
    def count(record: Record[object], state: State) -> Iterator[object]:
        window = state.window(tumbling("2s"), key="all")
        window.value = (window.value or 0) + 1
        yield from [one.value for one in state.windows(tumbling("2s")).closed()]

    kinds = ["order"] if outer else ["order", "payment"]
    happened = [(second, kind, str(second)) for second in range(16) for kind in kinds]
    paid = joining(target, within="5s", outer=outer)
    source = source_of(records(happened))
    run = run_pipeline(source, paid, count, records=len(happened), batch=1, max_out_of_orderness=0)
    assert not run.dead_letters
    assert len(run.written) >= 3
    assert set(run.written) == {2}


@pytest.mark.parametrize(
    ("record", "options", "reason"),
    [
        (Record(1, key="a"), {}, "type '' reached the join of 'order' and 'payment'"),
        (Record(1, type="order"), {}, "has no join key"),
        (Record(1), {"outer": True}, 'outer=True: use "left"'),
        (Record(1), {"within": "soon"}, "'soon' is not a duration"),
        (Record(1), {"within": -SECOND}, "a duration must be above 0"),
    ],
)
def test_mistakes_are_named(target: Any, record: Record, options: Any, reason: str) -> None:
    """The dead letter names the mistake in the join's arguments or record."""

    @transform(database=target.database)
    def paid(record: Record[int], state: State) -> None:
        state.join("order", "payment", **{"within": "1s", **options}).add(record)

    (letter,) = run_pipeline(source_of([record]), paid, attempts=1).dead_letters
    assert reason in letter.reason
