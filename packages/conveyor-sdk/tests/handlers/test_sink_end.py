"""A sink's `at_end` function."""

import sqlite3
from contextlib import closing

import pyarrow as pa
import pytest

from conveyor_sdk import DefinitionError, Record, Reject, Retry, sink, source
from conveyor_sdk.carrier.end_of_input import END_OF_INPUT
from conveyor_sdk.destinations import SqliteDatabase
from conveyor_sdk.handlers.calls.record_requests import SinkRequest
from conveyor_sdk.testing import run_pipeline
from conveyor_sdk.wire import record_pb2, sink_pb2


@source(name="same", bounded=True, stable_offsets=True)
async def numbers(resume):
    for number in range(resume or 0, 5):
        yield {"n": number}, number


def plain(log):
    def write(value: dict) -> None:
        log.append(value["n"])

    return write


def awaited(log):
    async def write(values: list[dict]) -> None:
        log.extend(value["n"] for value in values)

    return write


def of_tables(log):
    def write(table: pa.Table) -> None:
        log.extend(table["n"].to_pylist())

    return write


@pytest.mark.parametrize("handler", [plain, awaited, of_tables])
def test_it_runs_after_all_records_and_is_retried(handler):
    log = []
    store = sink(name="same")(handler(log))

    @store.at_end
    def close(ctx):
        log.append(f"attempt {ctx.attempt}")
        if ctx.attempt == 1:
            raise Retry("not yet")

    result = run_pipeline(numbers, store)
    assert log == [0, 1, 2, 3, 4, "attempt 1", "attempt 2"]
    assert (result.written, result.dead_letters) == ([{"n": n} for n in range(5)], [])


def test_it_runs_for_empty_input_but_not_for_input_that_has_not_ended():
    log = []
    store = sink(awaited(log))

    @store.at_end
    async def close():
        log.append("end")

    run_pipeline(numbers, store, records=2)
    run_pipeline(numbers, store, resume={"0": 5})
    assert log == [0, 1, "end"]


@pytest.mark.parametrize("takes_tables", [False, True])
@pytest.mark.parametrize("seed", range(3))
def test_its_writes_take_effect_once_despite_failures_and_crashes(tmp_path, takes_tables, seed):
    path, calls = tmp_path / "out.db", []
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript("CREATE TABLE numbers (n); CREATE TABLE totals (n)")

    def record(value: dict, db) -> None:
        db.execute("INSERT INTO numbers VALUES (?)", (value["n"],))

    def table(values: pa.Table, db) -> None:
        db.executemany("INSERT INTO numbers VALUES (:n)", values.to_pylist())

    store = sink(destination=SqliteDatabase(path))(table if takes_tables else record)

    @store.at_end
    def total(db):
        db.execute("INSERT INTO totals SELECT sum(n) FROM numbers")
        calls.append(1)
        if len(calls) == 1:
            raise Retry("roll back")

    run_pipeline(numbers, store, crashes=0.4, duplicate=True, seed=seed)
    with closing(sqlite3.connect(path)) as connection:
        assert connection.execute("SELECT n FROM totals").fetchall() == [(10,)]


@pytest.mark.asyncio
async def test_records_in_the_same_call_are_written_first():
    log = []

    @sink
    async def store(record: Record[bytes]) -> None:
        if record.value == b"bad":
            raise Reject("bad")
        log.append(record.value)

    store.at_end(lambda: log.append("end"))
    records = [
        record_pb2.Record(type=END_OF_INPUT),
        record_pb2.Record(type=END_OF_INPUT, payload=b"has a payload"),
        record_pb2.Record(payload=b"bad"),
    ]
    request = SinkRequest.parse(sink_pb2.SinkRequest(records=records).SerializeToString())
    response = sink_pb2.SinkResponse.FromString(await store.answer(request))
    assert [(one.index, one.kind) for one in response.failures] == [
        (0, record_pb2.FAILURE_KIND_BUSY),
        (2, record_pb2.FAILURE_KIND_REJECT),
    ]
    assert log == [b"has a payload"]


def test_an_unusable_function_is_rejected():
    store = sink(plain([]))

    async def close():
        pass

    with pytest.raises(DefinitionError, match="use a plain function"):
        store.at_end(close)
    with pytest.raises(DefinitionError, match="takes db, but can only take ctx"):
        store.at_end(lambda db: None)
    store.at_end(lambda: None)
    with pytest.raises(DefinitionError, match="already has an at_end function"):
        store.at_end(lambda: None)
