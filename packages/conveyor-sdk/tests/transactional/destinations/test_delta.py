"""Sinks write each row to a Delta table exactly once, on disk and in a bucket, despite crashes."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from threading import Thread
from typing import Any

import pyarrow as pa
import pytest
from deltalake import DeltaTable

from conveyor_sdk import Busy, DefinitionError, Reject, sink, transform
from conveyor_sdk.databases import DeltaDatabase, Rows
from conveyor_sdk.destinations.delta.dedup import NotesStore
from conveyor_sdk.handlers.calls.record_requests import SinkRequest
from conveyor_sdk.handlers.sinks import Sink
from conveyor_sdk.testing import run_pipeline, source_of
from conveyor_sdk.wire import sink_pb2

ORDERS = [{"city": "Köln", "sum": 3}, {"city": "Nice", "sum": 4}, {"city": "Köln", "sum": 5}]


class Lake:
    """A table's location and storage options."""

    def __init__(self, location: str, options: Mapping[str, str]) -> None:
        self.location, self.options = location, options

    def database(self, **options: Any) -> DeltaDatabase:
        """Return a new destination, as another process would create it."""
        return DeltaDatabase(self.location, options=self.options, **options)

    def table(self) -> DeltaTable:
        """Return the table as an external reader sees it."""
        return DeltaTable(self.location, storage_options=dict(self.options))

    def rows(self) -> list[dict[str, Any]]:
        """Return its rows, sorted by their values."""
        rows = self.table().to_pyarrow_table(engine="datafusion").to_pylist()
        return sorted(rows, key=lambda row: str(sorted(row.items())))


@pytest.fixture(params=["folder", "bucket"])
def lake(request: pytest.FixtureRequest, tmp_path: Path) -> Lake:
    """A location for a table."""
    if request.param == "folder":
        return Lake(str(tmp_path / "a lake"), {})
    return Lake(f"s3://lake/{tmp_path.name}", request.getfixturevalue("bucket"))


def saving(database: DeltaDatabase) -> Sink:
    """Return a sink that adds its records as they are."""

    @sink(database=database)
    def save(orders: list[dict[str, Any]], db: Rows) -> None:
        for order in orders:
            db.write(order)

    return save


def saving_numbers(lake: Lake) -> Sink:
    """Return a new sink, as another process would create it."""

    @sink(database=lake.database())
    def save(batch: list[int], db: Rows) -> None:
        for number in batch:
            db.write({"number": number})

    return save


def test_every_row_is_there_once(lake: Lake) -> None:
    """Each row is written once despite duplicated batches and a restart."""
    for _ in range(2):
        run = run_pipeline(source_of(ORDERS), saving(lake.database()), duplicate=True)
        assert not run.dead_letters
    assert lake.rows() == sorted(ORDERS, key=lambda row: str(sorted(row.items())))


def test_columns_are_those_of_the_rows(tmp_path: Path) -> None:
    """Missing columns are null, new ones are added, and a mismatched row fails alone."""
    lake = Lake(str(tmp_path), {})
    at = datetime(2026, 12, 1, 8, tzinfo=UTC)

    @sink(database=lake.database())
    def save(row: dict[str, Any], db: Rows) -> None:
        if "at" in row:
            row["at"] = at
        db.write(row)
        if row.get("sum") == 4:
            raise Reject("not this one")

    rows = [*ORDERS, {"city": None, "at": ""}, {"city": 7}, {"sum": 2.5}, {}]
    run = run_pipeline(source_of(rows), save, batch=1, attempts=1)
    reasons = [letter.reason for letter in run.dead_letters]
    for part in (
        "not this one",
        "column 'city' holds string",
        "column 'sum' holds int64",
        "needs at least one column",
    ):
        assert any(part in reason for reason in reasons), reasons
    assert len(reasons) == 4
    assert lake.rows() == [
        {"at": None, "city": "Köln", "sum": 3},
        {"at": None, "city": "Köln", "sum": 5},
        {"at": at, "city": None, "sum": None},
    ]


def test_what_is_empty_at_first_has_a_type_later(tmp_path: Path) -> None:
    """An empty list or a null field gets its type from a later row."""
    lake = Lake(str(tmp_path), {})
    rows = [
        {"id": 1, "tags": [], "of": {"name": "Ada", "age": None}, "price": 5},
        {"id": 2, "tags": ["x"], "of": {"name": "Bo", "age": 7}, "price": 5.5},
    ]
    schema = pa.schema([("price", pa.float64())])
    done = run_pipeline(source_of(rows), saving(lake.database(schema=schema)), batch=1, attempts=1)
    assert not done.dead_letters
    assert sorted(lake.rows(), key=lambda row: row["id"]) == [
        {**rows[0], "tags": None, "price": 5.0},
        rows[1],
    ]


def test_a_row_that_breaks_a_rule_of_the_table_is_given_up_alone(tmp_path: Path) -> None:
    """A row that violates a constraint is dead-lettered, and the others are written."""
    lake = Lake(str(tmp_path), {})
    run_pipeline(source_of(ORDERS), saving(lake.database()))
    lake.table().alter.add_constraint({"positive": "sum > 0"})
    more = [{"city": "Rome", "sum": number} for number in (1, -1, 2)]
    done = run_pipeline(source_of([*ORDERS, *more]), saving(lake.database()), attempts=1)
    assert len(done.dead_letters) == 1
    assert "positive" in done.dead_letters[0].reason
    assert sorted(row["sum"] for row in lake.rows()) == [1, 2, 3, 4, 5]


class Killed(BaseException):
    """Simulates the death of the process at the point where it is raised."""


@pytest.mark.asyncio
@pytest.mark.parametrize("moment", range(7))
async def test_a_process_may_die_at_every_step(
    tmp_path: Path, call_of: Callable[..., bytes], monkeypatch: pytest.MonkeyPatch, moment: int
) -> None:
    """A crash around deduplication, commit or cleanup loses and duplicates no row."""
    lake = Lake(str(tmp_path), {})
    await saving_numbers(lake).answer(SinkRequest.parse(call_of([0, 1, 2])))
    steps = 0

    def mortal(work: Callable[..., Any]) -> Callable[..., Any]:
        def around(*arguments: Any, **named: Any) -> Any:
            nonlocal steps
            steps += 1
            if steps == moment:
                raise Killed
            result = work(*arguments, **named)
            steps += 1
            if steps == moment:
                raise Killed
            return result

        return around

    dying = saving_numbers(lake)
    with monkeypatch.context() as patch:
        patch.setattr(NotesStore, "write", mortal(NotesStore.write))
        patch.setattr(DeltaDatabase, "_commit", mortal(DeltaDatabase._commit))
        patch.setattr(NotesStore, "remove", mortal(NotesStore.remove))
        answer = await dying.answer(SinkRequest.parse(call_of([3, 4, 5])))
        assert bool(sink_pb2.SinkResponse.FromString(answer).failures) == bool(moment)
    for offsets in ([3, 4, 5], [6, 7]):
        await saving_numbers(lake).answer(SinkRequest.parse(call_of(offsets)))
    assert [row["number"] for row in lake.rows()] == list(range(8))
    assert len([*tmp_path.glob("_conveyor/**/*.json")]) == 1


@pytest.mark.asyncio
async def test_who_was_held_up_writes_nothing_twice(
    lake: Lake, call_of: Callable[..., bytes]
) -> None:
    """A process that stalls in its transaction does not repeat its successor's rows."""
    meanwhile: list[Callable[[], None]] = []

    @sink(database=lake.database())
    def held_up(batch: list[int], db: Rows) -> None:
        for number in batch:
            db.write({"number": number})
        while meanwhile:
            thread = Thread(target=meanwhile.pop())
            thread.start()
            thread.join()

    other = saving_numbers(lake)
    for numbers in ([0, 1], [2, 3]):  # The first round also creates the table.
        request = SinkRequest.parse(call_of(numbers))
        meanwhile.append(partial(asyncio.run, other.answer(request)))
        refused = sink_pb2.SinkResponse.FromString(await held_up.answer(request))
        assert re.search("has created the table|Concurrent transaction", refused.failures[0].reason)
        again = sink_pb2.SinkResponse.FromString(await held_up.answer(request))
        assert not again.failures
    assert [row["number"] for row in lake.rows()] == [0, 1, 2, 3]


def test_a_table_may_be_cleaned_up(tmp_path: Path) -> None:
    """Compaction, vacuum and Delta checkpoints do not break deduplication."""
    lake = Lake(str(tmp_path), {})
    for _ in range(2):
        run_pipeline(source_of(ORDERS), saving(lake.database(partition_by=["city"])))
        table = lake.table()
        assert table.metadata().partition_columns == ["city"]
        table.optimize.compact()
        table.vacuum(retention_hours=0, enforce_retention_duration=False, dry_run=False)
        table.create_checkpoint()
    assert len(lake.rows()) == 3


def test_a_table_of_many_calls_has_few_objects(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Compaction bounds the number of files, on which the cost of a call depends."""
    monkeypatch.setattr("conveyor_sdk.destinations.delta.destination.COMPACT_AFTER", 5)
    lake = Lake(str(tmp_path), {})
    orders = [{"city": "Nice", "sum": number} for number in range(23)]
    run_pipeline(source_of(orders), saving(lake.database()), batch=1)
    assert len(lake.table().file_uris()) < 10
    assert sorted(row["sum"] for row in lake.rows()) == [*range(23)]


def test_what_cannot_work_is_said_at_once(tmp_path: Path) -> None:
    """Bad locations and transforms are rejected, and an unavailable store raises Busy."""
    with pytest.raises(DefinitionError, match="not a valid location for a Delta table"):
        DeltaDatabase("nowhere://at/all")
    with pytest.raises(DefinitionError, match="DeltaDestination can only be used by sinks"):

        @transform(database=DeltaDatabase(tmp_path))
        def none(value: int, db: Rows) -> None: ...

    options = {
        "AWS_ENDPOINT_URL": "http://127.0.0.1:9",
        "AWS_ALLOW_HTTP": "true",
        "AWS_ACCESS_KEY_ID": "test",
        "AWS_SECRET_ACCESS_KEY": "test",
        "max_retries": "1",
    }
    with pytest.raises(Busy, match="s3://lake/away"):
        DeltaDatabase("s3://lake/away", options=options).transaction().__enter__()
