"""How values enter and leave a SQL stage: JSON types, change records, metadata and size."""

import json
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import date
from functools import partial
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

from conveyor_sdk.destinations import SqliteDatabase
from conveyor_sdk.tables import ipc
from conveyor_sdk.wire.record_pb2 import Record
from conveyor_sdk.wire.tables_pb2 import TableInfo
from conveyor_sdk.wire.transform_pb2 import TransformResponse
from conveyor_sql.declaration import sql
from conveyor_sql.running import bad_casts
from sql_harness.query_calls import at, bad_rows, call, progress, record, table, values

SUM = "SELECT sum(n) AS v FROM input"
HOURLY = f"{SUM} GROUP BY date_trunc('hour', seen)"
LOOKUP = "SELECT v FROM input JOIN names USING (n)"
NAMES = {"names": pa.table({"n": [1, 2, 2, 3], "v": list("abbc")})}
Declare = Callable[..., Any]


@pytest.fixture
def declare(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Declare]:
    monkeypatch.setattr("conveyor_sql.references.WAIT_S", 600)
    monkeypatch.setattr("conveyor_sdk.state.advice._issued", set())
    with closing(SqliteDatabase(tmp_path / "state.sqlite")) as database:
        yield partial(sql, "query", database=database)


def row(value: object, **headers: str) -> Record:
    named = {f"conveyor-{name}": text for name, text in headers.items()}
    return Record(payload=json.dumps(value).encode(), headers=named)


def columns(**lists: list[Any]) -> Record:
    rows = pa.table(lists)
    return Record(payload=ipc.encode(rows), table=TableInfo(rows=len(rows)))


def stop_reason(response: TransformResponse) -> str:
    (failure,) = response.failures
    assert failure.HasField("retry_after")
    assert not response.records
    return failure.reason


INSERTS = [row({}, op="schema"), row({"n": 1}, op="snapshot"), row({"n": 2}, op="insert")]
CHANGES = [
    row({"n": 4}, op="update"),
    row({"n": 8}, op="delete", tombstone="true"),
    row({}, op="truncate"),
    Record(headers={"conveyor-tombstone": "true"}),
]


@pytest.mark.parametrize(("query", "expected"), [(SUM, [3]), ("SELECT n AS v FROM input", [1, 2])])
def test_a_change_stops_the_stage(declare: Declare, query: str, expected: list[int]) -> None:
    stage = declare(query)
    assert values(call(stage, 0, *INSERTS)) == expected
    for change in CHANGES:
        assert "`changes: skip`" in stop_reason(call(stage, 0, change))


@pytest.mark.parametrize(("changes", "total"), [("skip", 3), ("append", 7)])
def test_changes_are_skipped_or_appended(declare: Declare, changes: str, total: int) -> None:
    assert values(call(declare(SUM, changes=changes), 0, *CHANGES, *INSERTS)) == [total]


def test_upserts_pass_only_a_query_that_need_not_retract(declare: Declare) -> None:
    upsert = table((0, 1))
    upsert.headers["conveyor-upsert-version"] = "7"
    for query in (SUM, "FROM input WHERE n < 2"):
        assert "upserts" in stop_reason(call(declare(query), 0, upsert))
    for stage in (declare("FROM input"), declare(LOOKUP, tables=NAMES)):
        assert [one.headers for one in call(stage, 0, upsert).records] == [upsert.headers]


def test_rows_from_a_database_have_its_types(declare: Declare) -> None:
    types = '{"price": "decimal(6,2)", "day": "date", "n": "point"}'
    rows = [
        row({"price": price, "day": "2024-02-28", "n": 1}, columns=types, op="insert", before="{}")
        for price in ("9.00", "10.50", "100.00")
    ]
    query = "SELECT (day + n::INT) || ' ' || price * 2 AS v FROM input WHERE price < '11'"
    response = call(declare(query), 0, *rows)
    assert values(response) == ["2024-02-29 18.00", "2024-02-29 21.00"]
    assert not any(one.headers for one in response.records)
    assert values(call(declare("SELECT max(price) AS v FROM input"), 0, *rows)) == [100]


def test_names_match_in_any_case_and_an_empty_record_is_a_row(declare: Declare) -> None:
    rows = [row({"N": 1}), row({"n": 2}), row({})]
    assert values(call(declare("SELECT n AS v FROM input"), 0, *rows)) == [1, 2, None]
    assert values(call(declare("SELECT 1 AS v FROM input"), 0, row({}))) == [1]
    stage = declare(SUM)
    assert [values(call(stage, 0, one)) for one in (columns(n=[1]), columns(N=[2]))] == [[1], [3]]


MALFORMED = [
    b"{",
    b"[1]",
    b'{"n": "\xff"}',
    b'{"n": 1}',
    b'{"n": {"a": "x"}}',
    b'{"n": {"a": 1}, "N": {"a": 1}}',
    b'{"n": {"A": 1}}',
    b'{"n": {"a": 123456789012345678901234567890}}',
    b'{"n": {"b": %b}}' % (b"[" * 80 + b"]" * 80),
    b'{"n": %b}' % (b'{"b": ' * 700 + b"1" + b"}" * 700),
    json.dumps({"n": dict.fromkeys(range(2_001))}).encode(),
]


@pytest.mark.long
@pytest.mark.parametrize("size", [1, 5, 100])
@pytest.mark.parametrize("value", ["n.a", "sum(n.a)"])
def test_a_malformed_record_is_one_dead_letter(declare: Declare, value: str, size: int) -> None:
    stage, found, failed = declare(f"SELECT {value} AS v FROM input"), [], []
    rows = [one for bad in MALFORMED for one in (row({"n": {"a": 1}}), Record(payload=bad))]
    for first in range(0, len(rows), size):
        response = call(stage, 0, *rows[first : first + size])
        assert not any(one.HasField("retry_after") for one in response.failures)
        failed += [first + one.index for one in response.failures]
        found += values(response, failures=len(response.failures))
    assert sorted(failed) == list(range(1, len(rows), 2))
    assert (sum(found) if value == "n.a" else found[-1]) == len(MALFORMED)


@pytest.mark.long
def test_a_rejected_record_leaves_no_column_behind(declare: Declare) -> None:
    stage = declare("FROM input WHERE n::INT > 0")
    response = call(stage, 0, row({"n": "x", "extra": 1}), row({"n": "1"}))
    assert [one.payload for one in response.records] == [b'{"n":"1"}']


@pytest.mark.long
def test_a_record_without_a_nested_field_is_not_blamed(declare: Declare) -> None:
    stage = declare("SELECT n.b AS v FROM input")
    assert values(call(stage, 0, row({"n": None}))) == [None]
    assert "`types`" in stop_reason(call(stage, 0, row({"n": {"a": 1}})))


@pytest.mark.long
def test_a_column_of_nulls_keeps_its_type(declare: Declare) -> None:
    tables = columns(day=[date(2024, 1, 1)]), columns(day=[None])
    assert values(call(declare("SELECT year(day) AS v FROM input"), 0, *tables)) == [2024, None]


@pytest.mark.long
def test_declared_columns_are_in_their_order(declare: Declare) -> None:
    stage = declare("FROM input", schema=pa.schema({"b": "int64", "a": "int64"}))
    (result,) = call(stage, 0, row({"c": 3, "A": 1})).records
    assert result.payload == b'{"b":null,"a":1,"c":3}'


@pytest.mark.long
def test_an_event_time_without_an_offset_is_in_the_stages_zone(declare: Declare) -> None:
    stage = declare(HOURLY, time_zone="Europe/Berlin")
    rows = [row({"seen": seen, "n": 1}) for seen in ("2024-07-01 14:05:00", "soon")]
    assert values(call(stage, 0, *rows, record(6, n=2)), failures=1) == []
    assert values(call(stage, 60, record(60))) == [3]


@pytest.mark.long
def test_doubtful_guesses_are_logged(declare: Declare, caplog: pytest.LogCaptureFixture) -> None:
    stage, first, second = declare(HOURLY), record(0, n=1), record(0, n=1.5)
    first.event_time.FromDatetime(at(1))
    second.event_time.FromDatetime(at(60))
    call(stage, 0, first)
    assert "WARNING" not in caplog.text
    call(stage, 0, second)
    assert "differs by 3,600s" in caplog.text
    assert "is now DOUBLE" in caplog.text


def test_a_lookup_keeps_each_records_key_time_and_headers(declare: Declare) -> None:
    rows = [row({"n": n}, table=str(n)) for n in (1, 9, 2, 3, 1, "bad")]
    for place, one in enumerate(rows):
        one.key = bytes([255, place])
        one.event_time.FromDatetime(at(place))
    response = call(declare(LOOKUP, tables=NAMES), 5, *rows, as_json=True)
    assert (values(response, failures=1), progress(response)) == (list("abbca"), at(5))
    assert response.parents == [0, 2, 2, 3, 4]
    for parent, result in zip(response.parents, response.records, strict=True):
        result.payload = rows[parent].payload
        assert result == rows[parent]


def test_a_lookup_knows_its_columns_after_a_restart(declare: Declare) -> None:
    query = "SELECT concat(v, note) AS v FROM input JOIN names USING (n)"
    for fields, expected in [({"note": "!"}, "a!"), ({}, "a")]:
        stage = declare(query, tables=NAMES)
        assert values(call(stage, 0, row({"n": 1, **fields}))) == [expected]


def test_a_stateless_query_asks_for_the_type_of_a_missing_field(declare: Declare) -> None:
    query, schema = "SELECT note AS v FROM input", pa.schema({"note": pa.string()})
    assert "`types: {note: text}`" in stop_reason(call(declare(query), 0, row({"n": 1})))
    assert values(call(declare(query, schema=schema), 0, row({"n": 1}))) == [None]


def test_results_may_be_much_larger_than_their_table(declare: Declare) -> None:
    stage = declare("SELECT n, unnest(range(2000)) AS v FROM input")
    assert values(call(stage, 0, table((0, "x" * 8_000)))) == list(range(2_000))


@pytest.mark.long
def test_a_nested_tuple_does_not_become_a_struct_between_steps(declare: Declare) -> None:
    query = f"SELECT v::VARCHAR AS v FROM ({HOURLY.replace('sum(n)', 'list((n, n))')})"
    assert "has a tuple" in stop_reason(call(declare(query), 0, table((0, 1))))


@pytest.mark.parametrize("query", ["SELECT n::INT AS v FROM input", SUM.replace("(n)", "(n::INT)")])
def test_bad_casts_are_found_without_bisection(
    declare: Declare, monkeypatch: pytest.MonkeyPatch, query: str
) -> None:
    monkeypatch.setattr(bad_casts, "SEARCH_S", 600)
    monkeypatch.delattr("conveyor_sdk.handlers.tabular.bad_rows.Isolation._bisected")
    stage, bad = declare(query), {0: "n/a", 7: "", 20: "it's", 33: "n/a"}
    found = bad_rows(call(stage, 0, columns(n=[bad.get(n, "1") for n in range(40)])))
    assert found.keys() == bad.keys()
    assert all(f"'{text}'" in found[n] for n, text in bad.items())
    assert values(call(stage, 0, columns(n=["5"]))) == [5]


def test_a_good_row_with_the_text_of_a_bad_cast_is_kept(declare: Declare) -> None:
    rows = columns(n=["1"] * 19 + ["x"], note=["x"] * 20)
    assert list(bad_rows(call(declare("SELECT n::INT, note FROM input"), 0, rows))) == [19]


def test_a_table_of_bad_casts_is_one_dead_letter(declare: Declare) -> None:
    (failure,) = call(declare("SELECT n::INT FROM input"), 0, columns(n=["x"] * 16)).failures
    assert "is one dead letter" in failure.reason
