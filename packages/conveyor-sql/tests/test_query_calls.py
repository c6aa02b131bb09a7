"""A SQL stage, call by call: when it emits, whom it blames, and what it keeps."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from harness.servers.postgresql import make_database

from conveyor_sdk.destinations import PostgresDatabase, SqliteDatabase
from conveyor_sdk.wire.record_pb2 import Record
from conveyor_sdk.wire.transform_pb2 import TransformResponse
from conveyor_sql.declaration import sql
from sql_harness.query_calls import at, bad_rows, call, letters, progress, record, table, values

HOUR = "date_trunc('hour', seen)"
Declare = Callable[..., Any]


@pytest.fixture
def declare(tmp_path: Path) -> Iterator[Declare]:
    """Declare stages that share their state, like one stage across restarts."""
    with closing(SqliteDatabase(tmp_path / "state.sqlite")) as database:
        yield partial(sql, "query", database=database)


def hourly(value: str, where: str = "true") -> str:
    return f"SELECT {HOUR} AS slot, {value} AS v FROM input WHERE {where} GROUP BY ALL"


@pytest.mark.long
@pytest.mark.parametrize(("value", "expected"), [("sum(n)", 9), ("median(n)", 2)])
def test_a_window_closes_at_its_end(declare: Declare, value: str, expected: int) -> None:
    stage = declare(hourly(value))
    assert values(call(stage, 0, table((5, 1), (70, 100)))) == []
    before = call(stage, 59, table((6, 2), (59, 6)))
    assert (values(before), progress(before)) == ([], at(0))
    after = call(stage, 60, table((61, 1)))
    assert (values(after), progress(after)) == ([expected], at(60))
    assert after.records[0].table.event_time_column == "slot"


@pytest.mark.long
@pytest.mark.parametrize("window", [HOUR, f"{HOUR} + INTERVAL 1 HOUR"])
def test_the_watermark_waits_for_rows_that_an_open_window_accepts(
    declare: Declare, window: str
) -> None:
    stage = declare(
        f"SELECT seen, n AS v FROM input QUALIFY rank() OVER (PARTITION BY {window} ORDER BY n) = 1"
    )
    assert progress(call(stage, 40, table((45, 2)))) == at(0)
    assert values(call(stage, 50, table((1, 1)))) == []
    response = call(stage, 75, table((80, 3)))
    assert (values(response), progress(response)) == ([1], at(60))


def test_lateness_delays_a_window_and_filtered_rows_close_it(declare: Declare) -> None:
    stage = declare(hourly("sum(n)", "n > 0"), lateness="10m")
    for watermark, row in [(0, (0, 0)), (0, (1, 1)), (69, (2, 2))]:
        assert values(call(stage, watermark, table(row))) == []
    assert values(call(stage, 70, table((70, 0)))) == [3]
    assert "is late" in bad_rows(call(stage, 0, table((3, 4))))[0]


def test_only_rows_that_reach_a_closed_window_are_late(declare: Declare) -> None:
    """There are more of them than bisection would report at once."""
    rows = table((61, 1), *[(5, n) for n in range(1, 1000)])
    found = bad_rows(call(declare(hourly("sum(n)", "n % 2 = 1")), 90, rows))
    assert list(found) == list(range(1, 1000, 2))
    assert "12:05:00+00:00 is late" in found[1]


@pytest.mark.long
@pytest.mark.parametrize(
    "query", [hourly("sum(n::INT)"), hourly("median(n::INT)"), "SELECT n::INT FROM input"]
)
def test_a_failing_cast_blames_its_row_on_arrival(declare: Declare, query: str) -> None:
    found = bad_rows(call(declare(query), 0, table((1, "1"), (2, "two"), (3, "3"))))
    assert list(found) == [1]
    assert "'two'" in found[1]


@pytest.mark.long
def test_a_failing_window_is_redriven_with_a_corrected_query(declare: Declare) -> None:
    stage = declare(hourly("sum(n)::TINYINT"))
    call(stage, 0, table((0, 1), (60, 100), (61, 100), (120, 3)))
    response = call(stage, 180, table((180, 4)))
    assert values(response) == [1, 3]
    (letter,) = letters(response)
    (letter,) = letters(call(stage, 180, letter))
    stage = declare(hourly("sum(n)::INT"))
    assert values(call(stage, 180, letter)) == [200]
    assert values(call(stage, 180, letter)) == []


def test_a_large_window_is_redriven_with_a_higher_limit(declare: Declare) -> None:
    stage = declare(hourly("median(n)"), max_window_bytes=1000)
    call(stage, 0, table(*[(1, n) for n in range(50)]))
    call(stage, 0, table(*[(2, n) for n in range(50, 101)], (60, 7)))
    response = call(stage, 120, table((120, 1)))
    assert values(response) == [7]
    assert "maxWindowBytes" in response.routes[-1]
    assert values(call(declare(hourly("median(n)")), 120, *letters(response))) == [50]


def test_a_result_that_json_cannot_hold_does_not_block_the_stage(declare: Declare) -> None:
    stage = declare(hourly("max(n)"))
    call(stage, 0, table((0, float("inf")), (60, 2.0)))
    response = call(stage, 120, table((120, 1.0)), as_json=True)
    assert values(response) == [2]
    assert values(call(stage, 120, *letters(response))) == [float("inf")]


def test_a_failure_is_reported_without_a_watermark(declare: Declare) -> None:
    stage = declare("SELECT sum(n)::TINYINT AS v FROM input")
    (letter,) = letters(call(stage, None, table((0, 100), (0, 100))))
    assert values(call(stage, None, table((0, -150)))) == [50]
    assert values(call(stage, None, letter)) == [50]


@pytest.mark.long
@pytest.mark.parametrize(("value", "expected"), [("sum(n)", 3.5), ("median(n)", 1.75)])
def test_json_fields_widen(declare: Declare, value: str, expected: float) -> None:
    stage = declare(hourly(value))
    for fields in [{"n": None}, {"n": 1, "unused": 1}, {"unused": "one"}, {"n": 2.5}]:
        assert values(call(stage, 0, record(1, **fields))) == []
    response = call(stage, 60, record(60, n="text"), record(60, n=1))
    assert values(response, failures=1) == [expected]


@pytest.mark.long
def test_a_narrower_reference_table_does_not_round_stored_values(declare: Declare) -> None:
    def with_rate(rate: float) -> Any:
        query = f"SELECT {HOUR}, sum(rate) AS v FROM input JOIN rates USING (n) GROUP BY ALL"
        return declare(query, tables={"rates": pa.table({"n": [1], "rate": [rate]})})

    call(with_rate(1.5), 0, table((0, 1)))
    assert "do not fit" in call(with_rate(2), 60, table((60, 1))).failures[0].reason
    assert values(call(with_rate(2.0), 60, table((60, 1)))) == [1.5]


def test_declared_types_are_exact_and_may_be_absent(declare: Declare) -> None:
    stage = declare(hourly("sum(n)"), schema=pa.schema({"n": pa.decimal128(20, 2)}))
    call(stage, 0, record(0))
    exact = Record(payload=b'{"seen": "2024-07-01T12:00:00Z", "n": 123456789012345678.91}')
    call(stage, 0, exact, record(1, n=1))
    assert values(call(stage, 60, record(60))) == [Decimal("123456789012345679.91")]


@pytest.mark.parametrize("query", [hourly("sum(nn)"), "SELECT nn FROM input"])
def test_an_unknown_column_stops_the_stage(declare: Declare, query: str) -> None:
    (failure,) = call(declare(query), 0, table((0, 1))).failures
    assert f"line 1, column {query.index('nn') + 1}" in failure.reason
    assert failure.HasField("retry_after")
    assert not failure.rows


@pytest.mark.parametrize(
    "query",
    ["SELECT 2 * n AS v FROM input WHERE n % 3 > 0", "SELECT unnest(range(n)) AS v FROM input"],
)
def test_a_records_outputs_do_not_depend_on_its_batch(declare: Declare, query: str) -> None:
    stage, records = declare(query), [record(0, n=n) for n in (1, 1, 0, 3, 2)]
    together = call(stage, 0, *records)
    alone = [(n, out) for n, one in enumerate(records) for out in call(stage, 0, one).records]
    assert values(together)
    assert list(zip(together.parents, together.records, strict=True)) == alone


def test_a_window_waits_for_the_work_that_its_input_has_postponed(
    declare: Declare, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("conveyor_sql.running.flow.CALL_ROWS", 1)
    monkeypatch.setattr("conveyor_sdk.tables.operators.chunks.STEP_ROWS", 1)
    stage = declare(
        f"SELECT date_trunc('day', slot), sum(v) AS v FROM ({hourly('max(n)')}) GROUP BY 1"
    )
    call(stage, 0, table((0, 1), (60, 2), (120, 4)))
    assert [values(call(stage, 720, table((720, 1)))) for _ in range(3)] == [[], [], [7]]


@pytest.mark.long
def test_concurrent_instances_count_each_row_once(postgresql: Any) -> None:
    uri = make_database(postgresql, "query_instances")

    def instance(lag: int, minutes: range = range(0, 600, 30)) -> list[TransformResponse]:
        with closing(PostgresDatabase(uri)) as database:
            stage = sql("query", hourly("sum(n)"), database=database)
            return [call(stage, minute - lag, table((minute, 1))) for minute in minutes]

    with ThreadPoolExecutor(2) as pool:
        responses = [one for some in pool.map(instance, [0, 30]) for one in some]
    responses += instance(0, range(700, 701))
    late = [bad_rows(one)[0] for one in responses if one.failures]
    assert all(" is late: " in why for why in late)
    sums = [value for one in responses if not one.failures for value in values(one)]
    assert (len(sums), sum(sums) + len(late)) == (10, 40)
