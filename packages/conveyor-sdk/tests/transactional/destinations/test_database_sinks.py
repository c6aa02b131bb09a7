"""Each record takes effect once in a sink with SQLite or PostgreSQL."""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psycopg
import pytest
from harness.servers.postgresql import make_database

from conveyor_sdk import Busy, Context, DefinitionError, Partial, Reject, sink
from conveyor_sdk.carrier import LINEAGE_BYTES
from conveyor_sdk.databases import PostgresDatabase, SqliteDatabase
from conveyor_sdk.handlers.calls.record_requests import SinkRequest
from conveyor_sdk.handlers.sinks import Sink
from conveyor_sdk.testing import run_pipeline, source_of


def counting(target: Any) -> Sink:
    """Return a sink that counts words."""

    @sink(database=target.database)
    def count(words: list[str], db: Any) -> None:
        for word in words:
            db.execute(target.add, (word,))

    return count


def test_what_comes_twice_is_added_once(target: Any) -> None:
    """Neither duplicated calls nor a second run change the totals."""
    words = ["a", "b", "a", "c", "a"]
    count = counting(target)
    run = run_pipeline(source_of(words), count, duplicate=True)
    assert not run.dead_letters
    assert target.totals == {"a": 3, "b": 1, "c": 1}
    run_pipeline(source_of(words), count)
    assert target.totals == {"a": 3, "b": 1, "c": 1}
    assert target.notes == 1


def test_a_record_that_fails_has_written_nothing(target: Any) -> None:
    """Single records fail independently, and a batch names its failures with Partial."""

    @sink(database=target.database)
    def one(word: str, db: Any, ctx: Context) -> None:
        db.execute(target.add, (word,))
        if word == "bad":
            raise Reject("no such word")
        assert len(ctx.lineage) == LINEAGE_BYTES

    run = run_pipeline(source_of(["a", "bad", "b"]), one)
    assert [letter.reason for letter in run.dead_letters] == ["no such word"]
    assert target.totals == {"a": 1, "b": 1}

    @sink(database=target.database)
    def many(words: list[str], db: Any) -> None:
        good = [word for word in words if word != "bad"]
        for word in good:
            db.execute(target.add, (word,))
        if len(good) < len(words):
            raise Partial({words.index("bad"): Reject("no such word")})

    run = run_pipeline(source_of(["x", "bad", "y", "z"], name="others"), many)
    assert len(run.dead_letters) == 1
    assert target.totals == {"a": 1, "b": 1, "x": 1, "y": 1, "z": 1}


def test_a_batch_that_fails_comes_again_whole(target: Any) -> None:
    """A batch that raises is rolled back and retried."""
    tries = []

    @sink(database=target.database)
    def count(words: list[str], db: Any) -> None:
        tries.append(len(words))
        for word in words:
            db.execute(target.add, (word,))
        if len(tries) == 1:
            raise OSError("the network is gone")

    run = run_pipeline(source_of(["a", "a", "b"]), count)
    assert not run.dead_letters
    assert target.totals == {"a": 2, "b": 1}


def test_a_handler_cannot_commit(target: Any) -> None:
    """A handler's commit is rejected, as it would store rows without deduplication records."""

    @sink(database=target.database)
    def commits(word: str, db: Any) -> None:
        db.execute(target.add, (word,))
        db.commit()

    run = run_pipeline(source_of(["a"]), commits, attempts=2)
    assert "ommit" in run.dead_letters[0].reason
    assert target.totals == {}


@pytest.mark.asyncio
async def test_the_account_stays_small_and_closed(target: Any, call_of: Any) -> None:
    """Commit marks close the gaps left by filtered records, so the table stays small."""
    count = counting(target)
    for first in range(0, 300, 30):
        call = call_of(list(range(first, first + 30, 7)), first)
        await count.answer(SinkRequest.parse(call))
    assert target.notes <= 6
    assert sum(target.totals.values()) == 50
    await count.answer(SinkRequest.parse(call_of([3, 4, 5, 14])))  # All of these are acknowledged.
    assert sum(target.totals.values()) == 50


@pytest.mark.asyncio
async def test_the_next_pipeline_of_a_name_writes_its_own_records(
    target: Any, call_of: Any
) -> None:
    """A new incarnation of a pipeline is not deduplicated against the previous one."""
    count = counting(target)
    for incarnation in (1, 1, 2, 2):
        await count.answer(SinkRequest.parse(call_of([1, 2], incarnation=incarnation)))
    assert target.totals == {"1": 2, "2": 2}


ZOMBIE = """
import asyncio, sys
from conveyor_sdk import sink
from conveyor_sdk.databases import PostgresDatabase, SqliteDatabase
from conveyor_sdk.handlers.calls.record_requests import SinkRequest
from conveyor_sdk.wire import sink_pb2

kind, where, add, *calls = sys.argv[1:]

@sink(database=SqliteDatabase(where) if kind == "sqlite" else PostgresDatabase(where))
def count(words: list[str], db):
    for _ in words:
        db.execute(add, ("all",))

async def main():
    for call in calls:
        while True:
            answer = await count.answer(SinkRequest.parse(bytes.fromhex(call)))
            if not sink_pb2.SinkResponse.FromString(answer).failures:
                break

print("ready", flush=True)
sys.stdin.readline()
asyncio.run(main())
"""


@pytest.mark.long
@pytest.mark.processes
def test_two_processes_that_write_the_same_write_it_once(
    target: Any, program: Callable[..., Any], call_of: Any
) -> None:
    """A zombie process and its successor together write each record once."""
    database = target.database
    if isinstance(database, SqliteDatabase):
        words = ["sqlite", str(database._path), target.add]
    else:
        assert isinstance(database, PostgresDatabase)
        words = ["postgresql", database._conninfo, target.add]
    words += [call_of(list(range(first, first + 10))).hex() for first in range(0, 300, 10)]
    text = f"import sys\nsys.argv[1:] = {words}\n{ZOMBIE}"
    with program(text) as one, program(text) as other:
        for each in (one, other):
            assert each.stdout.readline() == "ready\n"
        for each in (one, other):
            each.stdin.write("\n")
            each.stdin.flush()
        for each in (one, other):
            assert each.wait(60) == 0, each.stderr.read()
    assert target.totals == {"all": 300}


def test_a_database_that_is_away_costs_no_attempt(tmp_path: Path) -> None:
    """Records wait for an unavailable database without using an attempt."""
    folder = tmp_path / "not-mounted"
    tries = []

    class Mounting(SqliteDatabase):
        def transaction(self) -> Any:
            tries.append(1)
            if len(tries) == 3:
                folder.mkdir()
            return super().transaction()

    @sink(database=Mounting(folder / "a.sqlite"))
    def save(value: int, db: sqlite3.Connection) -> None:
        db.execute("CREATE TABLE IF NOT EXISTS numbers (value)")
        db.execute("INSERT INTO numbers VALUES (?)", (value,))

    run = run_pipeline(source_of([1, 2]), save, attempts=1)
    assert run.written == [1, 2]
    with pytest.raises(Busy, match="unable to open"):
        SqliteDatabase(tmp_path / "x" / "y").transaction().__enter__()


def test_a_server_that_is_read_only_for_a_while_costs_no_attempt(postgresql: str) -> None:
    """Records wait while the server is read-only, on both an old and a new connection."""
    tries = []

    def read_only(setting: str) -> None:
        with psycopg.connect(postgresql, autocommit=True) as server:
            server.execute(f"ALTER SYSTEM SET default_transaction_read_only = {setting}")
            server.execute("SELECT pg_reload_conf()")
            while server.execute("SHOW default_transaction_read_only").fetchone() != (setting,):
                time.sleep(0.01)
        time.sleep(0.1)  # Let the other connections reload the setting.

    class FailingOver(PostgresDatabase):
        def transaction(self) -> Any:
            tries.append(1)
            if len(tries) in (2, 4):
                read_only("on" if len(tries) == 2 else "off")
            return super().transaction()

    database = FailingOver(make_database(postgresql, "failing_over"))

    @sink(database=database)
    def save(value: int, db: psycopg.Connection) -> None:
        db.execute("CREATE TABLE IF NOT EXISTS numbers (value int)")
        db.execute("INSERT INTO numbers VALUES (%s)", (value,))

    try:
        run = run_pipeline(source_of([1, 2]), save, attempts=1, batch=1)
    finally:
        read_only("off")
        database.close()
    assert (run.written, run.dead_letters, len(tries)) == ([1, 2], [], 4)


def test_a_database_that_was_deleted_is_made_anew(tmp_path: Path) -> None:
    """A running sink recreates a deleted file instead of writing to the unlinked one."""
    path = tmp_path / "a.sqlite"

    @sink(database=SqliteDatabase(path))
    def save(value: int, db: sqlite3.Connection) -> None:
        db.execute("CREATE TABLE IF NOT EXISTS numbers (value)")
        db.execute("INSERT INTO numbers VALUES (?)", (value,))

    run_pipeline(source_of([1, 2]), save)
    path.unlink()
    run_pipeline(source_of([3], name="others"), save)
    with sqlite3.connect(path) as connection:
        assert connection.execute("SELECT value FROM numbers").fetchall() == [(3,)]


def test_a_full_disk_takes_back_the_whole_transaction(tmp_path: Path) -> None:
    """When SQLite rolls back on a full disk, later records are not committed separately."""
    path, tries = tmp_path / "small.sqlite", []
    with sqlite3.connect(path) as connection:
        connection.execute("CREATE TABLE numbers (value, filling)")

    @sink(database=SqliteDatabase(path))
    def save(value: int, db: sqlite3.Connection) -> None:
        tries.append(value)
        room = db.execute("PRAGMA page_count").fetchone()[0] if tries.count(2) == 1 else 10_000
        db.execute(f"PRAGMA max_page_count = {room}")
        db.execute("INSERT INTO numbers VALUES (?, zeroblob(?))", (value, 50_000 * (value == 2)))

    run = run_pipeline(source_of([1, 2, 3]), save, attempts=1)
    assert run.written == [1, 2, 3]
    with sqlite3.connect(path) as connection:
        assert connection.execute("SELECT value FROM numbers").fetchall() == [(1,), (2,), (3,)]


def test_what_cannot_work_is_refused_at_the_decorator(tmp_path: Path) -> None:
    """A sink without `db`, or an async one with concurrency, is rejected with the remedy."""
    database = SqliteDatabase(tmp_path / "a.sqlite")
    with pytest.raises(DefinitionError, match="needs a parameter db"):

        @sink(database=database)
        def forget(value: int) -> None: ...

    with pytest.raises(DefinitionError, match="one call at a time"):

        @sink(database=database, concurrency=2)
        async def save(value: int, db: sqlite3.Connection) -> None: ...
