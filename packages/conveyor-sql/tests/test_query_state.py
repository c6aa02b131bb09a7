"""The state of a SQL stage: redrives, rollbacks, several instances, and its size."""

import json
from contextlib import ExitStack, closing

import pyarrow as pa
import pytest

from conveyor_sdk.destinations import SqliteDatabase
from conveyor_sdk.tables.operators.chunks import ChunkStore
from conveyor_sql.declaration import sql
from sql_harness.query_calls import at, bad_rows, call, letters, progress, record, table, values

SESSIONS = "sessions(input, seen, INTERVAL '10 minutes', n)"
SOON = "b.seen BETWEEN a.seen + INTERVAL 1 MINUTE AND a.seen + INTERVAL 10 MINUTES"
HOURLY = "SELECT date_trunc('hour', seen), {} AS v FROM input GROUP BY ALL"


@pytest.fixture
def declare(tmp_path):
    """Declare instances of one stage, each with its own connection."""
    with ExitStack() as stack:

        def instance(query, **options):
            database = stack.enter_context(closing(SqliteDatabase(tmp_path / "state.sqlite")))
            return sql("query", query, database=database, **options)

        yield instance


def test_a_redriven_upsert_has_the_current_value(declare):
    query = "SELECT total::{} AS v FROM (SELECT sum(n) AS total FROM input)"
    stage = declare(query.format("TINYINT"))
    (letter,) = letters(call(stage, None, table((0, 200))))
    assert values(call(stage, None, table((0, -150)))) == [50]
    assert values(call(declare(query.format("INT")), None, letter)) == [50]


def test_an_upsert_that_json_cannot_hold_is_redriven_with_the_current_value(declare):
    stage = declare("SELECT minute(seen), min(n) AS v FROM input GROUP BY 1")
    response = call(stage, None, table((0, float("inf")), (1, 7.0)), as_json=True)
    assert values(response) == [7]
    assert values(call(stage, None, table((0, 1.0)))) == [1]
    assert values(call(stage, None, *letters(response))) == [1]


@pytest.mark.long
@pytest.mark.parametrize(("kind", "expected"), [("", [200]), ("LEFT", [200, 300]), ("ANTI", [300])])
def test_failed_results_of_a_join_are_redriven_once(declare, kind, expected):
    query = f"SELECT a.n::{{}} AS v FROM input a {kind} JOIN input b ON {SOON}"
    stage = declare(query.format("TINYINT"))
    failed = letters(call(stage, 0, table((0, 200), (5, 300))))
    failed += letters(call(stage, 60, table((60, 1))))
    stage = declare(query.format("INT"))
    assert sorted(values(call(stage, 60, *failed))) == expected
    assert values(call(stage, 60, *failed)) == []


@pytest.mark.long
def test_a_large_window_survives_a_failed_redrive(declare):
    stage = declare(HOURLY.format("median(n)"), max_window_bytes=1000)
    call(stage, 0, table(*[(1, n) for n in range(101)]))
    response = call(stage, 60, table((60, 1)))
    assert f"cannot emit the results at {at(0).isoformat()}: the window's" in response.routes[-1]
    (letter,) = letters(call(stage, 60, *letters(response)))
    assert values(call(declare(HOURLY.format("median(n)")), 60, letter)) == [50]


@pytest.mark.long
@pytest.mark.parametrize(
    ("query", "expected"),
    [
        (HOURLY.format("sum(n)"), [3]),
        (HOURLY.format("len(list(n))"), [3]),
        (f"SELECT window_start, count(*) AS v FROM {SESSIONS} GROUP BY 1", [3]),
        (f"SELECT a.n AS v FROM input a FULL JOIN input b ON {SOON}", [1, 1, 1, None]),
    ],
)
def test_instances_share_their_rows_and_delete_them(declare, monkeypatch, query, expected):
    stored = set()
    persist, consume = ChunkStore.persist, ChunkStore.consume

    def persisting(store, chunk):
        persist(store, chunk)
        stored.add(chunk.id)

    def consuming(store, chunk, rows):
        consume(store, chunk, rows)
        if not chunk.rows:
            stored.discard(chunk.id)

    monkeypatch.setattr(ChunkStore, "persist", persisting)
    monkeypatch.setattr(ChunkStore, "consume", consuming)
    one, other, found = declare(query), declare(query), []
    for stage, minute in [(one, 0), (other, 8), (one, 16)]:
        found += values(call(stage, minute, table((minute, 1))))
    early = set(stored)
    found += values(call(other, 100, table((100, 1))))
    assert sorted(found, key=json.dumps) == expected
    assert early
    assert not early & stored


def test_a_rejected_table_leaves_no_rows(declare):
    stage = declare(HOURLY.format("sum(n::INT)"))
    call(stage, 0, table((0, "1")))
    assert list(bad_rows(call(stage, 0, table((1, "2"), (2, "x"))))) == [1]
    assert values(call(stage, 60, table((60, "4")))) == [1]


def test_a_batch_does_not_read_the_open_sessions(declare, monkeypatch):
    stage = declare(f"SELECT window_start, count(*) AS v FROM {SESSIONS} GROUP BY 1, n")
    read, original = [], ChunkStore.read
    monkeypatch.setattr(ChunkStore, "read", lambda s, c: read.append(c.id) or original(s, c))
    call(stage, 0, table((1, 1), (4, 2)))
    earlier = set(read)
    read.clear()
    assert progress(call(stage, 5, table((5, 3)))) == at(1)
    assert earlier.isdisjoint(read)
    assert progress(call(stage, 12, table((12, 3)))) == at(4)


def test_a_session_that_outgrows_the_memory_stops_the_stage(declare):
    query = f"SELECT window_start, len(list(seen)) AS v FROM {SESSIONS} GROUP BY 1"
    stage, key = declare(query, max_memory=16 << 20), "x" * 10_000
    for _ in range(10):
        assert values(call(stage, 0, table(*[(0, key)] * 100))) == []
    (failure,) = call(stage, 10, table((10, ""))).failures
    assert "maxMemory" in failure.reason
    assert failure.HasField("retry_after")
    assert values(call(declare(query), 10, table((10, "")))) == [1000]


def test_a_result_does_not_inherit_the_key_of_an_input(declare):
    keyed = record(0, a=1, b=2)
    keyed.key = b"input"
    stage = declare("SELECT a, b, count(*) AS v FROM input GROUP BY ALL")
    assert call(stage, None, keyed, as_json=True).records[0].key != b"input"


def test_an_open_window_holds_the_watermark_back_before_1970(declare):
    hour = -60 * 24 * 365 * 60
    stage = declare(HOURLY.format("sum(n)"))
    assert progress(call(stage, hour + 30, table((hour + 30, 1)))) == at(hour)


@pytest.mark.long
def test_a_refresh_does_not_change_the_matches_of_an_outer_join(declare):
    old, new = ({"pairs": pa.table({"n": [1], "m": [m]})} for m in (2, 3))
    outer = f"LEFT JOIN input b ON m = b.n AND {SOON}"
    query = f"WITH a AS (FROM input JOIN pairs USING (n)) SELECT b.n AS v FROM a {outer}"
    assert values(call(declare(query, tables=old), 0, table((0, 1), (5, 2)))) == [2]
    assert values(call(declare(query, tables=new), 60, table((60, 0)))) == []


@pytest.mark.long
def test_a_match_is_kept_until_its_outer_row_expires(declare):
    stage = declare(f"SELECT b.n AS v FROM input a LEFT JOIN input b ON {SOON} WHERE a.n = 1")
    assert values(call(stage, 0, table((0, 1), (1, 2)))) == [2]
    assert [values(call(stage, now, table((99, 0)))) for now in (5, 10, 11, 30)] == [[]] * 4
