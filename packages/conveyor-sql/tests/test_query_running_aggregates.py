"""Aggregations without a window."""

from contextlib import closing
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial

import pytest

from conveyor_sdk.destinations import SqliteDatabase
from conveyor_sql.declaration import sql
from conveyor_sql.errors import QueryError
from conveyor_sql.planning.planner import plan_query
from sql_harness.query_calls import bad_rows, call, record, table, values

COUNTS = "SELECT n, count(*) AS v FROM input GROUP BY n"
TEXTS = ["", "NULL", "null", " a ", "a\0\\\"',[]{}\n", "é" * 5000, None]
long = partial(pytest.param, marks=pytest.mark.long)


@pytest.fixture
def declare(tmp_path):
    with closing(SqliteDatabase(tmp_path / "state.sqlite")) as database:
        yield partial(sql, "query", database=database, time_zone="Europe/Amsterdam")


def send(stage, *column):
    return call(stage, None, table(*[(0, value) for value in column]))


def test_only_changed_groups_are_emitted_with_rising_versions(declare):
    first, second = send(declare(COUNTS), 1, 2, 2), send(declare(COUNTS), 2)
    assert (sorted(values(first)), values(second)) == ([1, 2], [3])
    before, after = (one.records[0].headers["conveyor-upsert-version"] for one in (first, second))
    assert before < after


@pytest.mark.parametrize(
    ("keys", "equal_keys"),
    [
        (TEXTS, TEXTS),
        ([0, 1, 10, 2**53], [-0.0, 1.0, 10.0, 2.0**53]),
        long([None], [None]),
        long([float("nan"), 1.5e10, 1.5e100], [-float("nan"), 1.5e10, 1.5e100]),
        long([b"\xff", b"\\xFF"], [b"\xff", b"\\xFF"]),
        long([Decimal("0.5"), Decimal("0.0")], [Decimal("0.50"), Decimal("0.00")]),
    ],
)
def test_equal_keys_are_one_group(declare, keys, equal_keys):
    stage = declare(COUNTS)
    assert values(send(stage, *keys)) == [1] * len(keys)
    assert values(send(stage, *equal_keys)) == [2] * len(keys)


@pytest.mark.parametrize(
    "value",
    [
        {"a b": TEXTS, "c": [{"d": b"\0\\'\xff"}], "e": 0.1 + 0.2},
        long(datetime(1900, 1, 1, 0, 0, 0, 1, UTC)),
        long(datetime(2024, 10, 27, 0, 30, tzinfo=UTC)),
        long({"a": [], "b": None, "c": 1}),
        long(timedelta(days=-3, microseconds=1)),
        long(Decimal("1234567890123456789012345678.0123456789")),
    ],
)
def test_a_stored_value_is_unchanged(declare, value):
    stage = declare("SELECT max(n) AS v FROM input")
    assert values(send(stage, value)) == values(send(stage, None)) != [None]


def test_partial_results_widen(declare):
    stage = declare("SELECT [avg(n), sum(n), min(n)] AS v FROM input")
    found = [values(call(stage, None, record(0, n=n)))[0] for n in (None, 1, 2.5)]
    assert found == [[None] * 3, [1, 1, 1], [1.75, 3.5, 1]]


def test_a_row_that_fails_a_cast_is_blamed(declare):
    assert list(bad_rows(send(declare("SELECT sum(n::INT) FROM input"), "1", "x", "2"))) == [1]


def test_a_group_is_emitted_once_it_meets_having(declare):
    stage = declare(f"{COUNTS} HAVING v >= 2 AND n > 0")
    assert [values(send(stage, 0, 1)) for _ in range(3)] == [[], [2], [3]]


@pytest.mark.parametrize(
    ("query", "reason"),
    [
        (f"{COUNTS} HAVING v < 2", "retracted"),
        (f"{COUNTS} HAVING sum(x) > 2", "retracted"),
        (f"{COUNTS} HAVING NOT v > 2", "retracted"),
        (f"{COUNTS}, x", "select every expression"),
        ("SELECT count(DISTINCT n) FROM input", "count with DISTINCT"),
        ("SELECT unnest([min(n), max(n)]) FROM input", "UNNEST"),
        ("SELECT n, count(*) FROM input GROUP BY ROLLUP (n)", "ROLLUP"),
    ],
)
def test_what_upserts_cannot_express_is_rejected(query, reason):
    with pytest.raises(QueryError, match=reason):
        plan_query(query)
