"""Transforms and sinks that take tables, run as pipelines."""

import json
import logging
import random
import sqlite3
from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.compute as pc
import pytest

from conveyor_sdk import Busy, Partial, Record, Reject, sink, transform
from conveyor_sdk.destinations import SqliteDatabase
from conveyor_sdk.errors import DefinitionError
from conveyor_sdk.handlers import decorators
from conveyor_sdk.handlers.tabular.bad_rows import BAD_ROWS_MAX
from conveyor_sdk.state import State, tumbling
from conveyor_sdk.tables import aggregate, count
from conveyor_sdk.testing import PipelineRun, run_pipeline, source_of

NOON = datetime(2024, 7, 1, 12, tzinfo=UTC)


def run_tables(tables: list[pa.Table], *stages: Any, **options: Any) -> PipelineRun:
    """Run stages on tables that a transform of records emits."""

    @transform
    def unpack(number: int) -> pa.Table:
        return tables[number]

    return run_pipeline(source_of(range(len(tables))), unpack, *stages, **options)


def numbers(count: int, size: int) -> list[pa.Table]:
    return [pa.table({"n": range(at, min(at + size, count))}) for at in range(0, count, size)]


def written(result: PipelineRun) -> list[int]:
    return [row["n"] for row in result.written]  # type: ignore[index]


def dead(result: PipelineRun) -> list[int]:
    return sorted(json.loads(letter.payload)["n"] for letter in result.dead_letters)


def reject(table: pa.Table, bad: set[int]) -> None:
    if found := bad.intersection(table["n"].to_pylist()):
        raise Reject(f"bad {min(found)}")


def test_every_form_and_shape_of_handler_keeps_types() -> None:
    rows = [
        {"id": 2**62 + 1, "price": Decimal("0.10"), "at": NOON, "raw": b"\xff", "tags": [1, None]},
        dict.fromkeys(["id", "price", "at", "raw", "tags"]),
    ]

    @transform
    def polars(frame: pl.DataFrame) -> pl.DataFrame:
        return frame

    @transform
    async def pandas(frame: pd.DataFrame) -> pd.DataFrame:
        return frame.assign(id=frame.id + 0)

    @transform
    def halves(batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
        yield from (batch.slice(0, 1), batch.slice(1), batch.slice(0, 0))

    @transform
    async def streamed(table: pa.Table, state: State) -> AsyncIterator[pa.Table]:
        yield table

    @sink
    async def out(table: pa.Table) -> None:
        assert table.num_rows == 2

    result = run_tables([pa.Table.from_pylist(rows)], polars, pandas, halves, streamed, out)
    assert (result.written, result.dead_letters) == (rows, [])


def test_a_record_handler_gets_rows_with_their_keys_and_times() -> None:
    @transform(key="k", event_time="at")
    def keyed(table: pa.Table) -> pa.Table:
        return table

    @transform
    def odd(frame: pl.DataFrame) -> pl.DataFrame:
        return frame.filter(pl.col("k") % 2 == 1)

    @transform
    def seen(row: Record[dict[str, Any]]) -> list[object]:
        return [row.key.decode(), row.event_time == NOON, row.value["at"]]

    result = run_tables([pa.table({"k": [1, 2, 3], "at": [NOON] * 3})], keyed, odd, seen)
    assert result.written == [[key, True, NOON.isoformat()] for key in "13"]
    assert result.filtered == 1


def test_records_come_singly_unless_row_for_row(caplog: pytest.LogCaptureFixture) -> None:
    sizes = []

    def priced(table: pa.Table) -> pa.Table:
        sizes.append(table.num_rows)
        return table.append_column("price", table["n"].cast(pa.decimal128(21, 2)))

    @sink
    def out(table: pa.Table) -> None:
        assert table.schema.field("price").type == pa.decimal128(21, 2)

    source = source_of([{"n": n} for n in range(5)])
    with caplog.at_level(logging.WARNING):
        assert written(run_pipeline(source, transform(priced), out)) == [0, 1, 2, 3, 4]
    assert sizes == [1] * 5
    assert caplog.text.count("row_for_row=True") == 1
    result = run_pipeline(source, transform(row_for_row=True)(priced), out)
    assert written(result) == [0, 1, 2, 3, 4]
    assert max(sizes) > 1


def test_row_for_row_keeps_each_records_key_and_is_checked() -> None:
    @transform(row_for_row=True)
    def small(frame: pl.DataFrame) -> pl.DataFrame:
        return frame.filter(pl.col("n") != 1)

    @transform
    def key(row: Record[dict[str, Any]]) -> list[object]:
        return [row.key.decode(), row.value["n"]]

    result = run_pipeline(source_of(Record({"n": n}, key=f"k{n}") for n in range(3)), small, key)
    assert result.written == [["k0", 0], ["k2", 2]]
    assert "one row per input row" in result.dead_letters[0].reason


def test_a_widening_schema_is_not_taken_for_nondeterminism() -> None:
    @transform
    def same(table: pa.Table) -> pa.Table:
        return table

    rows = [{"n": n} if n < 15 else {"n": n + 0.5, "more": "x"} for n in range(30)]
    assert len(run_pipeline(source_of(rows), same, crashes=0.5, seed=1).written) == 30


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_bad_rows_with_crashes_change_state_and_database_once(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    first, second, third = (set(chance.sample(range(at, 120, 3), 3)) for at in range(3))

    @transform
    def checked(table: pa.Table) -> pa.Table:
        reject(table, first)
        return table

    @transform
    def summed(table: pa.Table, state: State) -> pa.Table:
        state.values("sums")["n"] = state.values("sums").get("n", 0) + pc.sum(table["n"]).as_py()
        reject(table, second)
        return table

    @summed.at_end
    def total(state: State) -> pd.DataFrame:
        return pd.DataFrame({"n": [-state.values("sums")["n"]]})

    @sink(destination=SqliteDatabase(tmp_path / "out.db"))
    def save(table: pa.Table, db: Any) -> None:
        db.execute("CREATE TABLE IF NOT EXISTS t (n)")
        db.executemany("INSERT INTO t VALUES (?)", zip(table["n"].to_pylist(), strict=True))
        if third.intersection(table["n"].to_pylist()):
            raise ValueError("not a rejection, so it is retried first")

    options = {"crashes": 0.2, "seed": seed, "duplicate": True, "attempts": 3}
    result = run_tables(numbers(120, 20), checked, summed, save, **options)
    counted = set(range(120)) - first - second
    expected = [-sum(counted), *sorted(counted - third)]
    with closing(sqlite3.connect(tmp_path / "out.db")) as db:
        assert [n for (n,) in db.execute("SELECT n FROM t ORDER BY n")] == expected
    assert sorted(written(result)) == expected
    assert dead(result) == sorted(first | second | third)


def test_a_row_that_conflicts_with_another_row_of_its_table_is_found(tmp_path: Path) -> None:
    @sink(destination=SqliteDatabase(tmp_path / "out.db"))
    def save(table: pa.Table, db: Any) -> None:
        db.execute("CREATE TABLE IF NOT EXISTS t (n PRIMARY KEY)")
        db.executemany("INSERT INTO t VALUES (?)", zip(table["n"].to_pylist(), strict=True))

    result = run_tables([pa.table({"n": [7, 1, 2, 3, 7, 4]})], save)
    assert (written(result), dead(result)) == ([7, 1, 2, 3, 4], [7])


@pytest.mark.long
@pytest.mark.parametrize(
    "bad", [{0}, {0, 1, 999}, set(range(BAD_ROWS_MAX + 50)), set(range(1, 1000))], ids=len
)
def test_a_sink_without_a_destination_writes_good_rows_once(bad: set[int]) -> None:
    saved: list[int] = []

    @sink
    def save(table: pa.Table) -> None:
        reject(table, bad)
        saved.extend(table["n"].to_pylist())

    result = run_tables(numbers(1000, 1000), save)
    assert sorted(saved) == written(result) == sorted(set(range(1000)) - bad)
    assert dead(result) == sorted(bad)
    assert {one.reason for one in result.dead_letters} == {f"bad {n}" for n in bad}


def test_partial_names_rows_without_bisection() -> None:
    calls = []

    @sink
    def save(table: pa.Table) -> None:
        calls.append(table.num_rows)
        raise Partial({1: Reject("one"), 12: Reject("twelve")})

    result = run_tables(numbers(30, 10), save, batch=3)
    assert (calls, dead(result), len(result.written)) == ([30], [1, 12], 28)


@pytest.mark.parametrize("error", [Busy("down"), OSError("flaky")])
def test_a_transient_failure_is_retried_whole(error: Exception) -> None:
    sizes = []

    @sink
    def save(table: pa.Table) -> None:
        sizes.append(table.num_rows)
        if len(sizes) < 3:
            raise error

    assert len(run_tables(numbers(50, 50), save).written) == 50
    assert sizes == [50] * 3


def test_a_missing_column_costs_few_calls_and_is_one_dead_letter() -> None:
    calls = []

    @transform
    def doubled(frame: pl.DataFrame) -> pl.DataFrame:
        calls.append(len(frame))
        return frame.select(pl.col("n") * 2)

    result = run_tables([pa.table({"n": [1]}), pa.table({"m": range(30_000)})], doubled)
    [letter] = result.dead_letters
    assert (written(result), letter.rows) == ([2], 30_000)
    assert len(calls) < 100
    for words in ("stage doubled", "column 'n' is missing", "redrive", "m: int64"):
        assert words in letter.reason


def test_a_column_that_changes_type_is_converted_row_by_row() -> None:
    @sink(schema=pa.schema({"n": pa.int64()}))
    def save(table: pa.Table) -> None:
        assert table.schema == pa.schema({"n": pa.int64()})

    tables = [pa.table({"n": one}) for one in ([1], ["2", "x", "3"], [4.0, 4.5], [NOON])]
    result = run_tables(tables, save)
    assert len(result.written) == 4
    assert [json.loads(one.payload)["n"] for one in result.dead_letters] == [
        "x",
        4.5,
        NOON.isoformat(),
    ]
    for letter in result.dead_letters:
        assert letter.reason.startswith("stage save: column 'n' has type")
        assert "schema=" in letter.reason


def test_a_record_that_does_not_fit_is_one_dead_letter() -> None:
    @sink
    def save(table: pa.Table) -> None:
        pass

    result = run_pipeline(source_of([{"n": 1}, {"n": "two"}, b"\xff", {"n": 3}]), save)
    assert written(result) == [1, 3]
    assert "stage save: column 'n'" in result.dead_letters[0].reason
    assert "not JSON" in result.dead_letters[1].reason


@pytest.mark.parametrize(
    ("made", "words"),
    [
        (lambda table: table.to_pylist(), "returned a list; return a pyarrow Table"),
        (lambda table: table.select([]), "no columns"),
        (lambda table: table.append_column("n", table["n"]), "two columns named 'n'"),
        (lambda _: pd.DataFrame({"mixed": [1, "a"]}), "column mixed"),
    ],
)
def test_an_unusable_result_dead_letters_the_input(made: Any, words: str) -> None:
    @transform
    def wrong(table: pa.Table) -> Any:
        return made(table)

    [letter] = run_tables(numbers(5, 5), wrong).dead_letters
    assert letter.rows == 5
    assert letter.reason.startswith("stage wrong: ")
    assert words in letter.reason


def test_a_large_output_is_sliced_and_an_oversize_row_is_one_dead_letter() -> None:
    @transform
    def padded(table: pa.Table) -> pa.Table:
        sizes = [5 * 2**20 if n == 3 else 2**19 for n in table["n"].to_pylist()]
        return table.append_column("pad", pa.array(["x" * size for size in sizes]))

    result = run_tables(numbers(12, 12), padded)
    assert (written(result), dead(result)) == ([n for n in range(12) if n != 3], [3])
    assert "column 'pad'" in result.dead_letters[0].reason


def test_a_pandas_frame_from_a_record_handler_is_a_table_only_on_request() -> None:
    def frame(n: int) -> pd.DataFrame:
        return pd.DataFrame({"n": [n]})

    assert run_pipeline(source_of([1]), transform(frame)).written == [{"n": {"0": 1}}]
    assert run_pipeline(source_of([1]), transform(key="")(frame)).written == [{"n": 1}]


def test_unusable_declarations_are_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    def tables(table: pa.Table) -> None: ...
    def records(row: dict[str, Any]) -> None: ...

    with pytest.raises(DefinitionError, match=r"@sink tables .*schema= has no columns"):
        sink(schema=pa.schema([]))(tables)
    with pytest.raises(DefinitionError, match="need a handler that takes a table"):
        transform(row_for_row=True)(records)
    monkeypatch.setattr(decorators, "has_extra", lambda: False)
    with pytest.raises(DefinitionError, match=r"@transform tables: .*conveyor-sdk\[tables\]"):
        transform(tables)


def test_a_stateless_transform_has_no_at_tick() -> None:
    with pytest.raises(DefinitionError, match="at_tick needs a transform with state"):
        transform(name="a")(lambda value: value).at_tick(lambda state: None)


@pytest.mark.parametrize("time", [None, "renamed"])
def test_an_aggregation_rejects_rows_that_lost_their_event_times(time: str | None) -> None:
    @transform(event_time="at")
    def dated(table: pa.Table) -> pa.Table:
        return table

    @transform
    def renames(frame: pl.DataFrame) -> pl.DataFrame:
        return frame.rename({"at": "renamed"})

    @transform
    def same(frame: pl.DataFrame) -> pl.DataFrame:
        return frame

    hourly = aggregate("hourly", window=tumbling("1h"), time=time, n=count())
    table = pa.table({"at": [NOON, NOON.replace(hour=13)]})
    result = run_tables([table], dated, renames, same, hourly)
    if time:
        assert (written(result), result.dead_letters) == ([1, 1], [])
    else:
        assert not result.written
        [letter] = result.dead_letters
        assert "transform renames has no event-time column" in letter.reason
