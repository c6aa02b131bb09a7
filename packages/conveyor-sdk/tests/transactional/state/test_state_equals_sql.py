"""Joins and windows give what SQL gives, over random inputs with nulls, disorder and crashes."""

from __future__ import annotations

import sqlite3
from collections import Counter
from contextlib import closing
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from random import Random

import pytest

from conveyor_sdk import Record, transform
from conveyor_sdk.state import sliding, tumbling
from conveyor_sdk.testing import run_pipeline, source_of

START = datetime(2020, 1, 1, tzinfo=UTC)
COLUMNS = "id", "side", "second", "a", "b", "amount"


def rows_of(seed):
    chance = Random(seed)
    seconds = sorted(chance.randrange(0, 300, 5) for _ in range(60))
    choices = [None, 0, 1, 1.0, "1", ""], [None, "x", "x"], [None, 1, 5]
    return [
        (number, chance.choice("lr"), second, *map(chance.choice, choices))
        for number, second in enumerate(seconds)
    ]


def sql(rows, query):
    with closing(sqlite3.connect(":memory:")) as db:
        db.execute(f"CREATE TABLE t ({', '.join(COLUMNS)})")
        db.executemany("INSERT INTO t VALUES (?, ?, ?, ?, ?, ?)", rows)
        return Counter(db.execute(query))


def streamed(rows, seed, *stages):
    """Each record has the key `1`, which a null must not fall back to."""
    records = [
        Record(
            dict(zip(COLUMNS, row, strict=True)),
            key="1",
            type=row[1],
            event_time=START + timedelta(seconds=row[2]),
        )
        for row in rows
    ]
    done = run_pipeline(
        source_of(records), *stages, disorder=20, max_out_of_orderness=20, crashes=0.05, seed=seed
    )
    assert not done.dead_letters
    return Counter(map(tuple, done.written))


@pytest.mark.long
@pytest.mark.parametrize("composite", [False, True])
@pytest.mark.parametrize(
    ("seed", "outer"),
    [
        (0, None),
        (3, "full"),
        *[pytest.param(*one, marks=pytest.mark.long) for one in [(1, "left"), (2, "right")]],
    ],
)
def test_a_join_equals_sql(target, seed, outer, composite):
    def join(state):
        return state.join("l", "r", within=("20s", "40s"), outer=outer)

    def ids(pair):
        return [side and side["id"] for side in (pair.left, pair.right)]

    def unmatched(state):
        yield from map(ids, join(state).unmatched())

    @transform(database=target.database)
    def joined(record: Record[dict], state):
        a, b = record.value["a"], record.value["b"]
        yield from map(ids, join(state).add(record, key=(a, b) if composite else a))
        yield from unmatched(state)

    joined.at_end(unmatched)
    rows = rows_of(seed)
    on = f"l.a = r.a {'AND l.b = r.b' * composite} AND r.second - l.second BETWEEN -20 AND 40"
    left, right = (f"(SELECT * FROM t WHERE side = '{side}') {side}" for side in "lr")
    expected = sql(rows, f"SELECT l.id, r.id FROM {left} JOIN {right} ON {on}")
    assert expected
    if outer in ("left", "full"):
        expected |= sql(rows, f"SELECT l.id, r.id FROM {left} LEFT JOIN {right} ON {on}")
    if outer in ("right", "full"):
        expected |= sql(rows, f"SELECT l.id, r.id FROM {right} LEFT JOIN {left} ON {on}")
    assert streamed(rows, seed, joined) == expected


def grouped(name, kind, database):
    """Return a stage that sums `amount` by `a` and `b`; as in SQL, a sum of nulls is null."""

    def closed(state):
        for one in state.windows(kind, of=tuple[int, int | None]).closed():
            start = int((one.start - START).total_seconds())
            yield dict(
                zip(("a", "b", "start", "n", "amount"), (*one.key, start, *one.value), strict=True)
            )

    @transform(name=name, database=database)
    def add(record: Record[dict], state):
        row = record.value
        windows = state.windows(kind, of=tuple[int, int | None])
        for window in windows.of((row["a"], row["b"]), record.event_time):
            count, total = window.value or (0, None)
            amounts = [one for one in (total, row["amount"]) if one is not None]
            window.value = count + row.get("n", 1), sum(amounts) if amounts else None
        yield from closed(state)

    add.at_end(closed)
    return add


@transform
def as_row(row: dict):
    return list(row.values())


@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.long)])
def test_windows_of_windows_equal_sql(target, seed):
    rows = rows_of(seed)
    stages = [grouped(size, tumbling(size), target.database) for size in ("20s", "1m")]
    assert streamed(rows, seed, *stages, as_row) == sql(
        rows, "SELECT a, b, second / 60 * 60, count(*), sum(amount) FROM t GROUP BY 1, 2, 3"
    )


def test_sliding_windows_equal_sql(target):
    rows, stage = rows_of(3), grouped("minutes", sliding("1m", every="30s"), target.database)
    assert streamed(rows, 3, stage, as_row) == sql(
        rows,
        "SELECT a, b, second / 30 * 30 - shift, count(*), sum(amount)"
        " FROM t, (SELECT 0 AS shift UNION SELECT 30) GROUP BY 1, 2, 3",
    )


def test_a_join_compares_numbers_and_times_by_value():
    east = START.astimezone(timezone(timedelta(hours=9)))
    keys = [
        (7, Decimal("7.00")),
        (0.1, Decimal("0.10")),
        (START, east),
        (Decimal("0.3"), 0.1 + 0.2),
    ]

    @transform
    def joined(record: Record[int], state):
        key = keys[record.value][record.type == "r"]
        for pair in state.join("l", "r", within="1s").add(record, key=key):
            yield [pair.left, pair.right]

    records = [Record(n, type=side, event_time=START) for side in "lr" for n in range(len(keys))]
    assert run_pipeline(source_of(records), joined).written == [[0, 0], [1, 1], [2, 2]]
