"""A call that its database blocks beyond the deadline gets BUSY with the cause."""

import asyncio
import sqlite3
import threading
from contextlib import closing

import grpc
import pytest
from harness.staged_files import StagedFiles

from conveyor_sdk import Server, sink
from conveyor_sdk._runtime.blocked_calls import unless_blocked
from conveyor_sdk.databases import SqliteDatabase, TwoPhaseDatabase
from conveyor_sdk.handlers.calls.call_time import CallTime
from conveyor_sdk.wire import record_pb2, sink_pb2, sink_pb2_grpc

pytestmark = pytest.mark.asyncio


def request_of(*numbers, timeout_ms=0):
    request = sink_pb2.SinkRequest(
        records=[record_pb2.Record(payload=b"%d" % n) for n in numbers],
        lineage=b"".join(((1 << 100) + n).to_bytes(16, "big") for n in numbers),
    )
    request.call.timeout.FromMilliseconds(timeout_ms)
    return request


async def check_blocked_call(database, locker, concurrency, cause):
    """Check a call while `locker` locks `numbers` and the database has no timeout."""

    @sink(database=database, concurrency=concurrency)
    def save(numbers: list[int], db):
        for n in numbers:
            db.execute(f"INSERT INTO numbers VALUES ({n})")

    async with (
        Server([save]) as server,
        grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel,
    ):
        stub = sink_pb2_grpc.SinkStub(channel)
        first = asyncio.ensure_future(stub.Write(request_of(1)))
        await is_blocked(database, locker)
        (failure,) = (await stub.Write(request_of(2, timeout_ms=100))).failures
        assert failure.kind == record_pb2.FAILURE_KIND_BUSY
        assert cause in failure.reason
        locker.rollback()
        assert not (await first).failures
        assert not (await stub.Write(request_of(2))).failures
    assert locker.execute("SELECT n FROM numbers ORDER BY n").fetchall() == [(1,), (2,)]


async def is_blocked(database, locker):
    def has_waiter():
        is_file = isinstance(locker, sqlite3.Connection)
        return is_file or locker.execute("SELECT 1 FROM pg_locks WHERE NOT granted").fetchone()

    while not (has_waiter() and database.blocked(0.1)):
        await asyncio.sleep(0.01)


@pytest.mark.long
@pytest.mark.parametrize("concurrency", [1, 2])
async def test_a_locked_postgresql_table(site, concurrency):
    locker = site.connect()
    locker.execute("LOCK TABLE numbers")
    await check_blocked_call(site.database(), locker, concurrency, "PostgreSQL has not responded")


@pytest.mark.parametrize("concurrency", [1, 2])
async def test_a_locked_sqlite_file(tmp_path, concurrency):
    path = tmp_path / "numbers.sqlite"
    with closing(sqlite3.connect(path)) as locker, closing(SqliteDatabase(path)) as database:
        locker.executescript("CREATE TABLE numbers (n); BEGIN IMMEDIATE")
        await check_blocked_call(database, locker, concurrency, "has been locked")


@pytest.mark.parametrize("step", ["begun", "decided"])
async def test_a_two_phase_target_that_hangs(tmp_path, call, step):
    reached, release = threading.Event(), threading.Event()
    files = StagedFiles(tmp_path, lambda at: at == step and (reached.set(), release.wait(60)))
    database = TwoPhaseDatabase("files", files, SqliteDatabase(tmp_path / "decisions.sqlite"))

    @sink(database=database)
    def export(n: int, db):
        db.write(str(n))

    exporting = asyncio.ensure_future(asyncio.to_thread(call, export, [1]))
    await asyncio.to_thread(reached.wait, 60)
    assert "target files has not responded" in database.blocked(0)
    release.set()
    assert not await exporting
    assert database.blocked(0) is None
    database.close()


async def test_a_slow_handler_is_not_blamed_on_its_database(tmp_path):
    checked, time = asyncio.Event(), CallTime(0.001)

    class Idle(SqliteDatabase):
        def blocked(self, at_least_s):
            checked.set()
            return super().blocked(at_least_s)

    async def respond():
        await checked.wait()
        return b"late"

    assert await unless_blocked(respond(), Idle(tmp_path / "idle.sqlite"), time) == b"late"
