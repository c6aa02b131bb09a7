"""A SQLite file that is locked, full or damaged makes records wait."""

import sqlite3
from contextlib import closing

import pytest

from conveyor_sdk import Partial, Reject, sink, transform
from conveyor_sdk.databases import SqliteDatabase
from conveyor_sdk.destinations.sqlite import database as sqlite


@pytest.fixture
def path(tmp_path):
    path = tmp_path / "numbers.sqlite"
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("CREATE TABLE numbers (n UNIQUE)")
    return path


@pytest.fixture
def database(path):
    with closing(SqliteDatabase(path)) as database:
        yield database


def fill(db):
    """Fail on a full disk in a statement that SQLite rolls back alone."""
    db.execute("PRAGMA max_page_count = 1")
    db.execute("INSERT INTO numbers SELECT zeroblob(100000) UNION ALL SELECT zeroblob(100001)")


@pytest.mark.parametrize("declare", [sink, transform])
@pytest.mark.parametrize("wrapper", [None, Reject, RuntimeError])
def test_a_full_disk_in_a_handlers_statement(database, call, declare, wrapper):
    @declare(database=database)
    def save(n: int, db) -> None:
        try:
            fill(db)
        except sqlite3.Error as error:
            raise (error if wrapper is None else wrapper("cannot save")) from None

    failures = call(save, [1, 2])
    assert failures == {1: "BUSY", 2: "BUSY"}
    assert "full" in failures.reasons


def test_a_full_disk_among_partial_failures(database, call):
    @sink(database=database)
    def save(numbers: list[int], db):
        try:
            fill(db)
        except sqlite3.Error as error:
            raise Partial({0: error, 1: Reject("invalid")}) from None

    assert call(save, [1, 2]) == {1: "BUSY", 2: "REJECT"}


def test_a_full_disk_in_conveyors_own_statement(database, call):
    @transform(database=database)
    def large(n: int, db) -> str:
        db.execute("PRAGMA max_page_count = 1")
        return "x" * 100_000

    assert call(large, [1]) == {1: "BUSY"}


@pytest.mark.parametrize("lock", ["BEGIN IMMEDIATE", "BEGIN; SELECT * FROM numbers"])
def test_a_writer_or_a_reader_holds_the_file(path, database, saver, call, monkeypatch, lock):
    monkeypatch.setattr(sqlite, "WAIT_S", 0.01)
    save = saver(database)
    assert not call(save, [1])
    with closing(sqlite3.connect(path)) as other:
        other.executescript(lock)
        assert call(save, [2]) == {2: "BUSY"}
    assert not call(save, [2])


def test_an_io_error_and_a_damaged_file(path, database, saver, call):
    save, whole = saver(database), path.read_bytes()
    path.write_bytes(b"not a database" * 100)
    assert call(save, [1]) == {1: "BUSY"}
    path.write_bytes(whole)
    journal = path.with_name(f"{path.name}-journal")
    journal.mkdir()
    assert call(save, [1]) == {1: "BUSY"}
    journal.rmdir()
    assert not call(save, [1])


@pytest.mark.parametrize("statement", ["COMMIT", "/**/ end transaction", "ROLLBACK"])
def test_a_handler_cannot_end_the_transaction(path, database, saver, call, statement):
    failures = call(saver(database, lambda db, n: n == 2 and db.execute(statement)), [1, 2, 3])
    assert failures == {2: "RETRY"}
    assert "A handler must not use" in failures.reasons
    with closing(sqlite3.connect(path)) as connection:
        assert connection.execute("SELECT n FROM numbers").fetchall() == [(1,), (3,)]
