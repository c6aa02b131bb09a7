"""Sliding and session windows, in plain DuckDB and in a stage."""

import random
from contextlib import closing
from functools import partial

import duckdb
import pyarrow as pa
import pytest

from conveyor_sdk.destinations import SqliteDatabase
from conveyor_sdk.tables import ipc
from conveyor_sdk.tables.operators import chunks
from conveyor_sql.declaration import sql
from conveyor_sql.errors import QueryError
from conveyor_sql.macros import MACROS
from conveyor_sql.planning.planner import plan_query
from sql_harness.query_calls import at, bad_rows, call, progress, record, table, values

SLIDING = "sliding(input, seen, INTERVAL 20 MINUTE, INTERVAL 15 MINUTE)"
SESSIONS = "sessions(input, seen, INTERVAL 10 MINUTE, n % 3)"


@pytest.fixture
def declare(tmp_path):
    with closing(SqliteDatabase(tmp_path / "state.sqlite")) as database:
        yield partial(sql, "query", database=database)


def in_duckdb(query, rows):
    with duckdb.connect() as connection:
        connection.execute(f"SET TimeZone = 'UTC'; {MACROS}")
        connection.register("input", ipc.decode(table(*rows).payload))
        return connection.sql(query).to_arrow_table()


@pytest.mark.parametrize("base", [0, -60 * 24 * 365 * 60], ids=["2024", "1964"])
def test_a_window_excludes_its_end(base):
    def windows(macro):
        query = f"SELECT window_start, window_end, count(*) FROM {macro} GROUP BY ALL ORDER BY ALL"
        found = in_duckdb(query, [(base + minute, None) for minute in (5, 5, 15, 20)])
        return [tuple(row.values()) for row in found.to_pylist()]

    assert windows(SLIDING) == [(at(base), at(base + 20), 3), (at(base + 15), at(base + 35), 2)]
    assert windows(SESSIONS) == [
        (at(base + 5), at(base + 15), 2),
        (at(base + 15), at(base + 30), 2),
    ]


@pytest.mark.long
@pytest.mark.parametrize(
    "macro", [SLIDING, SESSIONS, SESSIONS.replace("n % 3", "(n > 9, [n % 2])")]
)
@pytest.mark.parametrize(
    "query",
    [
        "FROM {}",
        "SELECT n % 3, window_start, window_end, count(*), avg(n), max(seen) FROM {} GROUP BY ALL",
        "SELECT n % 3 AS k, window_start, sum(n) FROM {} GROUP BY k, 2 HAVING count(*) > 1",
        "SELECT n % 3, window_start, median(n) FROM {} GROUP BY ALL",
        "SELECT window_end AS stop, count(*) FROM {} WHERE n > 5 GROUP BY stop",
        "SELECT w.window_end, max(seen = window_start) FROM {} w WHERE w.n > 5 GROUP BY 1",
        "SELECT date_trunc('hour', window_start), count(*) FROM {} GROUP BY ALL",
        "WITH w AS (FROM {}) SELECT window_end, min(n) FROM w GROUP BY 1"
        " UNION ALL SELECT window_end, n FROM w",
    ],
)
def test_a_stage_agrees_with_duckdb(declare, monkeypatch, macro, query):
    monkeypatch.setattr(chunks, "STEP_ROWS", 5)
    query = query.format(macro)
    chance, stage = random.Random(query), declare(query)
    rows = [(2 * i + chance.randrange(25), chance.randrange(20) or None) for i in range(120)]
    responses = [call(stage, 2 * i, table(*rows[i : i + 8])) for i in range(0, 120, 8)]
    responses.append(call(stage, 1000, table((2000, 0))))
    assert not any(response.failures for response in responses)
    found = pa.concat_tables([ipc.decode(one.payload) for r in responses for one in r.records])
    found = [row for row in found.to_pylist() if row.get("n", row.get("min(n)")) != 0]
    expected = in_duckdb(query, rows).to_pylist()
    assert len(found) == len(expected)
    assert all(found.count(row) == expected.count(row) for row in expected)


def test_a_row_is_late_once_its_first_sliding_window_has_closed(declare):
    stage = declare(f"SELECT window_start, sum(n) AS v FROM {SLIDING} GROUP BY ALL")
    assert values(call(stage, 19, table((5, 1), (19, 2), (20, 4)))) == []
    assert values(call(stage, 20, table((20, 8)))) == [3]
    assert list(bad_rows(call(stage, 34, table((20, 0), (19, 16))))) == [1]
    assert values(call(stage, 35, table((35, 0)))) == [14]


def test_a_row_joins_two_sessions_and_a_long_session_delays_no_other(declare):
    stage = declare(f"SELECT window_start, count(*) AS v FROM {SESSIONS} GROUP BY 1, n % 3")
    call(stage, 0, table((1, 1), (15, 1), *[(minute, 0) for minute in range(0, 90, 9)]))
    assert values(call(stage, 8, table((8, 1)))) == []
    assert values(call(stage, 24, table((24, 0)))) == []
    response = call(stage, 25, table((25, 0)))
    assert (values(response), progress(response)) == ([3], at(0))
    assert list(bad_rows(call(stage, 25, table((200, 1), (24, 1))))) == [1]
    assert values(call(stage, 91, table((200, 1)))) == [12]


def test_a_session_continues_when_its_columns_widen(declare):
    stage = declare(f"SELECT avg(x) AS v FROM {SESSIONS} GROUP BY window_end")
    for minute, n, x in [(0, 1, None), (8, 1, 1), (16, 1.0, 1.5)]:
        assert values(call(stage, minute, record(minute, n=n, x=x))) == []
    assert values(call(stage, 26, record(26, n=1))) == [1.25]


@pytest.mark.parametrize("macro", [SLIDING, f"{SLIDING} WHERE n > 0", SESSIONS])
def test_rows_are_aggregated_before_they_are_repeated_or_stored(macro):
    plan = plan_query(f"SELECT window_end, sum(n) FROM {macro} GROUP BY ALL")
    assert "sum(n)" in plan.nodes[1].sql


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ("seen, '1 hour'", "takes the arguments"),
        ("n, '1 hour', '1 minute'", "event-time column"),
        ("seen, '1 month', '1 day'", "days or shorter"),
        ("seen, '1 hour', '0 seconds'", "positive"),
        ("seen, '-1 hour', '-1 minute'", "positive"),
        ("seen, '1 minute', '1 hour'", "swap them"),
        ("seen, step := '1 second', size := '1 day'", "longer step"),
    ],
)
def test_bad_arguments_are_rejected(arguments, reason):
    with pytest.raises(QueryError, match=reason):
        plan_query(f"FROM sliding(input, {arguments})", event_times={"input": "seen"})
