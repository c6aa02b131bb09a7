"""Joins of streams give the rows that DuckDB gives for the whole input."""

from collections import Counter
from datetime import UTC, datetime, timedelta
from random import Random

import duckdb
import pyarrow as pa
import pytest

from conveyor_sdk import Record
from conveyor_sdk.tables.operators.chunks import ChunkStore
from conveyor_sdk.testing import run_pipeline, source_of
from conveyor_sql.declaration import sql
from conveyor_sql.errors import QueryError
from conveyor_sql.planning.planner import plan_query

START = datetime(2026, 10, 23, tzinfo=UTC)  # Daylight saving time ends two days later in Berlin.
HOUR = timedelta(hours=1)
NEAR = "b.t BETWEEN a.t - INTERVAL 2 HOUR AND a.t + INTERVAL 5 HOUR"
ON = f"ON a.k = b.k AND {NEAR}"
SLOT = "time_bucket(INTERVAL 6 HOUR, {})".format
SAME = f"ON a.k = b.k AND {SLOT('a.t')} = {SLOT('b.t')}"
NAMES = pa.table({"k": [0, 1, 1], "name": ["zero", "one", "uno"]})
QUERIES = [
    f"SELECT x, y FROM a FULL JOIN b {ON} AND a.x % 3 > 0",
    f"SELECT {SLOT('a.t')} AS s, count(y) AS n FROM a LEFT JOIN b {ON} GROUP BY ALL",
    *[
        f"SELECT x, y FROM a {kind} JOIN b {on} AND a.x % 4 > 0 AND b.y % 5 > 0 {where}"
        for kind in ("", "LEFT", "RIGHT", "FULL")
        for on in (ON, SAME)
        for where in ("", "WHERE a.x IS DISTINCT FROM 5 AND coalesce(b.y, 1) % 3 > 0")
    ],
    *[
        f"SELECT * FROM a {kind} JOIN b {on} AND a.x % 4 > 0 AND b.y % 5 > 0"
        for kind in ("SEMI", "ANTI")
        for on in (ON, SAME)
    ],
    f"SELECT k, x, y FROM a FULL JOIN b USING (k) WHERE {NEAR}",
    "SELECT x, y FROM a, b WHERE a.t < b.t - INTERVAL 3 HOUR AND a.t + INTERVAL 6 HOUR > b.t",
    "SELECT x, y FROM a FULL JOIN b ON a.t - b.t BETWEEN INTERVAL 22 HOUR AND INTERVAL 24 HOUR",
    "SELECT x, y FROM a FULL JOIN b ON b.t = a.t + INTERVAL 1 DAY",
    "SELECT x, y FROM a FULL JOIN b ON b.t BETWEEN a.t + INTERVAL 3 HOUR AND a.t",
    "SELECT x, y FROM a LEFT JOIN b ON a.t::DATE = b.t::DATE AND a.k::TEXT = b.k::TEXT",
    f"SELECT a.x, b.x AS y FROM a FULL JOIN a b {ON}",
    f"SELECT a.x, b.x AS y FROM a JOIN a b {SAME} + INTERVAL 6 HOUR",
    f"SELECT x, y, name FROM (FROM a JOIN names USING (k)) a FULL JOIN b {ON}",
    f"SELECT x, y, name FROM a LEFT JOIN b {ON} LEFT JOIN names n ON n.k = b.k",
    f"SELECT {SLOT('b.t')} AS s, median(x) AS m FROM a JOIN b {ON} GROUP BY ALL",
    f"SELECT s, max(y) AS y FROM (SELECT *, {SLOT('t')} AS s FROM a) a JOIN b {ON} GROUP BY s",
    f"WITH j AS (SELECT a.*, y FROM a LEFT JOIN b {ON}) "
    f"SELECT x, a.y, b.y AS z FROM j a FULL JOIN b {ON}",
    f"WITH m AS (SELECT k, {SLOT('t')} AS t, max(x) AS x FROM a GROUP BY ALL) "
    f"SELECT x, y FROM m a FULL JOIN b {ON}",
    f"WITH p AS (SELECT k, {SLOT('t')} AS s, max(x) AS x FROM a GROUP BY ALL), "
    f"q AS (SELECT k, {SLOT('t')} AS s, y FROM b) "
    "SELECT s, x, q.y, r.y AS z FROM p FULL JOIN q USING (k, s) LEFT JOIN q r USING (s)",
]


def events(column, count, seed):
    random = Random(seed)
    keys = [random.choice([0, 1, 2, None]) for _ in range(count)]
    times = [START + (2 * row + random.randrange(4)) * HOUR for row in range(count)]
    return pa.table({"k": pa.array(keys, pa.int64()), "t": times, column: range(count)})


def at(hour, **fields):
    return {"t": (START + hour * HOUR).isoformat(), **fields}


def run(stage, streams, **options):
    """Give all records one type, as two branches of one source have."""
    sources = [
        source_of([Record(one, type="event") for one in values], name=name, event_time="t")
        for name, values in streams.items()
    ]
    return run_pipeline(sources, stage, **{"batch": 1, "max_out_of_orderness": "3h", **options})


def bag(rows):
    def plain(value):
        return value.timestamp() if isinstance(value, datetime) else value

    return Counter(tuple((name, plain(value)) for name, value in row.items()) for row in rows)


@pytest.mark.long
@pytest.mark.parametrize(
    "number", [0, 1, *[pytest.param(n, marks=pytest.mark.long) for n in range(2, len(QUERIES))]]
)
def test_a_join_gives_the_rows_of_duckdb(number):
    query, tables = QUERIES[number], {"a": events("x", 36, number), "b": events("y", 36, 99)}
    if "JOIN a b" in query:
        del tables["b"]
    with duckdb.connect() as database:
        database.execute("SET TimeZone = 'Europe/Berlin'")
        for name, table in {**tables, "names": NAMES}.items():
            database.from_arrow(table).create(name)
        expected = database.sql(query).to_arrow_table().to_pylist()
    stage = sql("join", query, tables={"names": NAMES}, time_zone="Europe/Berlin")
    parts = {name: [one[n : n + 3] for n in range(0, 36, 3)] for name, one in tables.items()}
    result = run(stage, parts, crashes=0.1, seed=number)
    assert expected
    assert (result.dead_letters, bag(result.written)) == ([], bag(expected))


def test_only_bad_keys_late_rows_and_failing_pairs_are_dead_letters():
    stage = sql("join", f"SELECT x::INT + y AS n FROM a JOIN b ON a.k::INT = b.k AND {NEAR}")
    a = [at(0, k="1", x="bad"), at(0, k="key", x="1"), at(0, k="1", x="10"), at(50, k="2", x="0")]
    b = [at(1, k=1, y=1), at(60, k=3, y=2), at(2, k=1, y=3)]
    result = run(stage, {"a": a, "b": b})
    assert result.written == [{"n": 11}]
    for letter, word in zip(result.dead_letters, ["'key'", "'bad'", "late"], strict=True):
        assert word in letter.reason


@pytest.mark.long
@pytest.mark.parametrize("on", [ON, SAME])
@pytest.mark.parametrize("b", [[], [at(90, k=1, y="late start")]])
def test_an_outer_join_does_not_wait_for_a_side_without_rows(on, b):
    stage = sql("join", f"SELECT x, upper(y) AS z FROM a LEFT JOIN b {on} AND b.y LIKE 'l%'")
    result = run(stage, {"a": [at(0, k=1, x=1), at(20, k=1, x=2), at(40, k=1, x=3)], "b": b})
    assert not result.dead_letters
    assert bag(result.written) == bag({"x": x, "z": None} for x in (1, 2, 3))


@pytest.mark.long
@pytest.mark.parametrize("on", [ON, SAME])
def test_a_star_invents_no_columns_for_a_side_without_rows(on):
    query, a = f"SELECT * FROM a LEFT JOIN b {on}", [at(0, k=1, x=1)]
    result = run(sql("join", query), {"a": a, "b": [at(1, k=1, y=2)]})
    assert [(row["x"], row["y"]) for row in result.written] == [(1, 2)]
    result = run(sql("join", query), {"a": a, "b": []})
    assert not result.written
    assert "`types`" in result.dead_letters[0].reason


@pytest.mark.long
@pytest.mark.parametrize("kind", ["INNER", "FULL", "ANTI"])
def test_stored_rows_expire(kind, monkeypatch):
    stored, save = [], ChunkStore.save

    def counted(store):
        stored.append(sum(one.rows for some in store._chunks.values() for one in some))
        save(store)

    monkeypatch.setattr(ChunkStore, "save", counted)
    table = events("x", 300, 1)
    parts = [table[n : n + 10] for n in range(0, 300, 10)]
    run(sql("join", f"SELECT a.x FROM a {kind} JOIN b {ON}"), {"a": parts, "b": parts})
    assert 0 < max(stored) <= 60
    assert stored[-1] == 0


@pytest.mark.long
@pytest.mark.parametrize("condition", ["a.t::DATE = date_trunc('day', b.t)", NEAR])
def test_a_local_time_is_not_compared_with_an_instant(condition):
    query = f"SELECT 1 FROM a JOIN b ON {condition.replace('b.t B', 'b.t::TIMESTAMP B')}"
    result = run(sql("join", query, time_zone="Asia/Tokyo"), {"a": [at(0)], "b": [at(0)]})
    assert "Give both the same type" in result.dead_letters[0].reason


@pytest.mark.parametrize(
    "tables",
    [
        "a JOIN b USING (k)",
        "a NATURAL JOIN b",
        "a, b WHERE a.k = b.k AND a.t < b.t + INTERVAL 1 HOUR",
        f"a JOIN b ON a.k = b.k OR {NEAR}",
        f"a JOIN b ON NOT {NEAR}",
        "a JOIN b ON b.t BETWEEN a.t AND a.t + INTERVAL (a.x) HOUR",
        "a JOIN b ON b.y BETWEEN a.x - 1 AND a.x + 1",
        "a ASOF JOIN b ON a.t >= b.t",
        "a POSITIONAL JOIN b",
        f"a JOIN b {ON} JOIN c ON c.k = a.k",
    ],
)
def test_an_unbounded_join_is_rejected_with_a_rewrite_that_is_accepted(tables):
    with pytest.raises(QueryError, match="streams") as caught:
        plan_query(f"SELECT 1 FROM {tables}")
    assert caught.value.position is not None
    plan_query(caught.value.rewrite.removeprefix("For example: "))
