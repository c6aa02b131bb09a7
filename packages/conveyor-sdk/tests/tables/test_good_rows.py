"""A bad record or row does not fail, duplicate, reorder or change the others."""

import asyncio
import json
import sqlite3
from collections.abc import AsyncIterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

from conveyor_sdk import Partial, Record, Reject, sink, source, transform
from conveyor_sdk.destinations import SqliteDatabase
from conveyor_sdk.errors import SdkError
from conveyor_sdk.handlers.calls.record_requests import SinkRequest
from conveyor_sdk.handlers.tabular.options import TableOptions
from conveyor_sdk.readers import jsonl_tables
from conveyor_sdk.state import tumbling
from conveyor_sdk.tables import Keyed, aggregate, count, ipc
from conveyor_sdk.tables.wire_records import bucket_of
from conveyor_sdk.testing import run_pipeline, source_of
from conveyor_sdk.wire import record_pb2, sink_pb2

NOON = datetime(2024, 7, 1, 12, tzinfo=UTC)


def tables_of(table: pa.Table, size: int = 1_000, **columns: Any) -> Any:
    @source(bounded=True, stable_offsets=True, **columns)
    async def tables(resume: int | None) -> AsyncIterator[tuple[pa.Table, int]]:
        for first in range(resume or 0, len(table), size):
            yield table.slice(first, size), first

    return tables


@transform(row_for_row=True)
def unchanged(table: pa.Table) -> pa.Table:
    return table


@pytest.mark.parametrize("batch", [1, 3, 100])
@pytest.mark.parametrize("before", [(), (unchanged,)], ids=["direct", "transformed"])
def test_an_extra_field_fails_only_its_record(tmp_path: Path, batch: int, before: Any) -> None:
    @sink(destination=SqliteDatabase(tmp_path / "db"))
    def save(table: pa.Table, db: Any) -> None:
        db.execute("CREATE TABLE IF NOT EXISTS t (n)")
        db.write(table, "t")

    rows = [{"n": n, "extra": "x"} if n == 1 else {"n": n} for n in range(6)]
    result = run_pipeline(source_of(rows), *before, save, batch=batch)
    assert [json.loads(one.payload) for one in result.dead_letters] == [rows[1]]
    with closing(sqlite3.connect(tmp_path / "db")) as db:
        assert sorted(n for (n,) in db.execute("SELECT n FROM t")) == [0, 2, 3, 4, 5]


def test_a_rejected_record_does_not_shape_the_schema() -> None:
    schemas = []

    @sink
    def strict(table: pa.Table) -> None:
        if "junk" in table.column_names:
            raise Reject("junk")
        schemas.append(table.schema)

    rows = [{"n": "x", "junk": 1}, {"n": 1}, {"n": 1.5, "junk": 1}, {"n": 2**60 + 1}]
    result = run_pipeline(source_of(rows), strict, batch=1)
    assert result.written == rows[1::2]
    assert schemas == [pa.schema({"n": pa.int64()})] * 2


def answer(service: Any, record: record_pb2.Record, *, is_ordered: bool = False) -> Any:
    message = sink_pb2.SinkRequest(records=[record], lineage=bytes(16), turns=[1] * is_ordered)
    found = asyncio.run(service.answer(SinkRequest.parse(message.SerializeToString())))
    return sink_pb2.SinkResponse.FromString(found).failures


def test_a_row_keeps_a_nested_field_that_its_schema_lacks() -> None:
    seen = []

    @sink
    def keep(table: pa.Table) -> None:
        seen.extend(table.to_pylist())

    schema = pa.Table.from_pylist([{"items": [{"a": 1}]}]).schema.serialize().to_pybytes()
    row = {"items": [{"a": 1, "added": 2}]}
    answer(keep, record_pb2.Record(payload=json.dumps(row).encode(), row_schema=schema))
    assert seen == [row]


def test_the_search_writes_in_order_on_an_ordered_edge() -> None:
    written = []

    @sink
    def append(table: pa.Table) -> None:
        if min(numbers := table["n"].to_pylist()) < 3:
            raise Reject("too small")
        written.extend(numbers)

    record = record_pb2.Record(payload=ipc.encode(pa.table({"n": range(500)})))
    record.table.rows = 500
    [failure] = answer(append, record, is_ordered=True)
    assert [one.row for one in failure.rows] == [0, 1, 2]
    assert written == list(range(3, 500))


def test_partial_during_the_search_duplicates_no_row() -> None:
    written = []

    @sink
    def append(table: pa.Table) -> None:
        if 0 in (numbers := table["n"].to_pylist()):
            raise Reject("zero")
        written.extend(n for n in numbers if n != 6)
        if 6 in numbers:
            raise Partial({numbers.index(6): Reject("six")})

    result = run_pipeline(tables_of(pa.table({"n": range(8)})), append)
    assert written == [1, 2, 3, 4, 5, 7]
    assert [one.reason for one in result.dead_letters] == ["zero", "six"]


def test_of_two_conflicting_rows_the_later_one_fails(tmp_path: Path) -> None:
    """The search samples the later row first, because the first three rows are bad."""

    @sink(destination=SqliteDatabase(tmp_path / "db"))
    def save(table: pa.Table, db: Any) -> None:
        db.execute("CREATE TABLE IF NOT EXISTS t (n, k UNIQUE CHECK (k > 2))")
        db.write(table, "t")

    keys = [3 if n == 5 else n for n in range(192)]
    result = run_pipeline(tables_of(pa.table({"n": range(192), "k": keys})), save, attempts=1)
    assert [json.loads(one.payload)["n"] for one in result.dead_letters] == [0, 1, 2, 5]


def test_the_tables_of_a_batch_get_their_columns_inside_records() -> None:
    results: Any = TableOptions(key="k").keyed([Record(pa.table({"k": [1]}))])
    assert isinstance(results[0].value, Keyed)
    assert results[0].value.key == "k"


def test_a_bad_line_says_where_it_is_and_what_to_do(tmp_path: Path) -> None:
    (tmp_path / "in").write_text('{"n":1}\n{"n":\n{"n":3}\n')

    @source(bounded=True, stable_offsets=True)
    async def lines(resume: int | None) -> AsyncIterator[Any]:
        for one in jsonl_tables(tmp_path / "in", resume):
            yield one

    result = run_pipeline(lines)
    [letter] = result.dead_letters
    assert (result.written, letter.detail) == ([{"n": 1}, {"n": 3}], '{"n":')
    assert letter.reason.startswith("the line at byte 8")
    assert letter.payload == b'{"n":'
    assert "cannot be redriven" not in letter.reason


TIMED = pa.table(
    {"k": [n % 7 for n in range(60)], "t": [NOON + timedelta(minutes=n) for n in range(60)]}
)


@pytest.mark.parametrize("before", [(), (unchanged,)], ids=["source", "transform"])
def test_order_key_splits_tables_by_key(before: Any) -> None:
    @transform(key="", event_time="")
    def sizes(table: pa.Table) -> pa.Table:
        [bucket] = {bucket_of(b"%d" % key) for key in table["k"].to_pylist()}
        return pa.table({"bucket": [bucket], "rows": [len(table)]})

    buckets = [bucket_of(b"%d" % key) for key in TIMED["k"].to_pylist()]
    result = run_pipeline(tables_of(TIMED, key="k"), *before, sizes, order="key")
    assert result.written == [{"bucket": b, "rows": buckets.count(b)} for b in sorted(set(buckets))]
    with pytest.raises(SdkError, match="order='keys'"):
        run_pipeline(source_of([]), order="keys")  # type: ignore[arg-type]


@pytest.mark.long
@pytest.mark.parametrize(
    "options", [{"batch": 1}, *({"crashes": 0.3, "seed": seed} for seed in range(4))], ids=str
)
def test_split_tables_are_neither_late_nor_lost(options: Any) -> None:
    counted = aggregate("counted", window=tumbling("10m"), rows=count())
    origin = tables_of(TIMED, 25, key="k", event_time="t")
    result = run_pipeline(origin, counted, order="key", max_out_of_orderness=0, **options)
    assert [row["rows"] for row in result.written] == [10] * 6  # type: ignore[index]
    assert not result.dead_letters
