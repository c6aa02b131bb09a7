"""State changes are committed to the log at once, and reach their table later."""

from __future__ import annotations

import sqlite3
import time
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from conveyor_sdk.databases import SqliteDatabase
from conveyor_sdk.destinations.database import SqlTransaction
from conveyor_sdk.destinations.sqlite import database as sqlite
from conveyor_sdk.state import State
from conveyor_sdk.state.backends import state_cache as remembered_state
from conveyor_sdk.state.backends.state_log import LOG, LOG_ENTRIES_MAX
from conveyor_sdk.state.backends.state_table import STATE

PLACE = "shop/last", "values"


def rows(path: Path, table: str) -> list[Any]:
    with sqlite3.connect(path) as connection:
        return connection.execute(f"SELECT * FROM {table}").fetchall()


def remember(database: SqliteDatabase, key: str, value: object) -> None:
    """Set one value, as a handler call would."""
    with database.transaction() as transaction:
        assert isinstance(transaction, SqlTransaction)
        state = State(transaction, "shop/last")
        state.values()[key] = value
        state.leave()


def test_changes_are_in_the_table_soon(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Logged changes reach the table after a delay, even if no call follows."""
    monkeypatch.setattr(sqlite, "FLUSH_AFTER_S", 0.05)
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(sqlite, "time", clock)
    path = tmp_path / "a.sqlite"
    database = SqliteDatabase(path)
    for number in range(3):
        remember(database, "tea", number)
    assert len(rows(path, LOG)) >= 2  # The first call may find another process's changes.
    clock.now += 1
    deadline = time.monotonic() + 20
    while rows(path, LOG) and time.monotonic() < deadline:
        time.sleep(0.05)
    assert [row[-1] for row in rows(path, STATE)] == ["2"]
    database.close()


@pytest.mark.long
@pytest.mark.parametrize(("step", "long"), [(0, True), (1_500, True), (5_000, False)])
def test_only_what_changes_again_is_kept_out_of_the_table(
    tmp_path: Path, step: int, long: bool
) -> None:
    """The log stays long only while keys repeat, so that no flush is too large."""
    path = tmp_path / "a.sqlite"
    database, lengths = SqliteDatabase(path), []
    for call in range(9):
        with database.transaction() as transaction:
            assert isinstance(transaction, SqlTransaction)
            state = State(transaction, "shop/last")
            state.values().add(dict.fromkeys(range(call * step, call * step + 5_000), 1))
            state.leave()
        lengths.append(len(rows(path, LOG)))
    assert (max(lengths) == 8) == long
    assert (max(lengths) <= LOG_ENTRIES_MAX / 5_000 + 1) != long
    database.close()


def test_others_cannot_change_what_is_about_to_be_replaced(tmp_path: Path) -> None:
    """External writes to the table are rejected while the log has pending changes."""
    path = tmp_path / "a.sqlite"
    database = SqliteDatabase(path)
    remember(database, "tea", 1)
    remember(database, "tea", 2)
    with sqlite3.connect(path) as others:
        for statement in (f"DELETE FROM {STATE}", f"UPDATE {STATE} SET value = '7'"):
            with pytest.raises(sqlite3.IntegrityError, match="pause its pipelines"):
                others.execute(statement)
    others.close()
    database.close()
    with sqlite3.connect(path) as others:
        others.execute(f"UPDATE {STATE} SET value = '7'")
    others.close()
    with database.transaction() as transaction:
        assert isinstance(transaction, SqlTransaction)
        assert State(transaction, "shop/last").values()["tea"] == 7
    database.close()


def test_a_file_that_was_deleted_meanwhile_is_not_made_again(tmp_path: Path) -> None:
    """A flush does not recreate a deleted database file."""
    path = tmp_path / "a.sqlite"
    database = SqliteDatabase(path)
    remember(database, "tea", 1)
    remember(database, "tea", 2)
    path.unlink()
    database.flush()
    assert not path.exists()
    remember(database, "cup", 1)
    database.close()
    assert [row[2] for row in rows(path, STATE)] == ['"cup"']


def test_a_call_that_counts_nothing_leaves_nothing(tmp_path: Path) -> None:
    """An empty `add` changes nothing and does not disturb later changes."""
    database = SqliteDatabase(tmp_path / "a.sqlite")
    remember(database, "tea", 1)
    for numbers in ({}, {}, {"tea": 1}):
        with database.transaction() as transaction:
            assert isinstance(transaction, SqlTransaction)
            state = State(transaction, "shop/last")
            state.values().add(numbers)
            state.leave()
        database.flush()
    assert [row[-1] for row in rows(tmp_path / "a.sqlite", STATE)] == ["2"]
    database.close()


@pytest.mark.parametrize("text", [None, ""])
def test_what_is_no_number_is_not_added_to(tmp_path: Path, text: str | None) -> None:
    """`add` rejects None and the empty string, although both are falsy like 0."""
    database = SqliteDatabase(tmp_path / "a.sqlite")
    remember(database, "tea", text)
    with database.transaction() as transaction:
        assert isinstance(transaction, SqlTransaction)
        with pytest.raises(TypeError):
            State(transaction, "shop/last").values().add({"tea": 1})
    database.close()


def test_what_has_no_form_in_json_fails_alone(tmp_path: Path) -> None:
    """A value without a JSON form fails its own savepoint, not the whole commit."""
    database = SqliteDatabase(tmp_path / "a.sqlite")
    remember(database, "cup", 1e308)
    with database.transaction() as transaction:
        assert isinstance(transaction, SqlTransaction)
        for number in (1, 10**308, 10**5_000):
            with suppress(ValueError, OverflowError), transaction.part():
                state = State(transaction, "shop/last")
                state.values().add({"tea": 1, "cup": number})
                state.leave()
    remember(database, "pot", 10)
    with suppress(ValueError), database.transaction() as transaction, transaction.part():
        assert isinstance(transaction, SqlTransaction)
        state = State(transaction, "shop/last")
        state.values()["tea"] = 10**5_000
        state.leave()
    database.close()
    found = {row[2]: row[-1] for row in rows(tmp_path / "a.sqlite", STATE)}
    assert found == {'"tea"': "1", '"cup"': "1e+308", '"pot"': "10"}


def test_long_values_that_were_only_read_are_forgotten(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Values that were only read also count toward the cache's size limit."""
    monkeypatch.setattr(remembered_state, "CHARACTERS_MAX", 10_000)
    database = SqliteDatabase(tmp_path / "a.sqlite")
    for number in range(30):
        remember(database, str(number), "7" * 1_000)
    database.close()
    most = 0
    for number in range(30):
        with database.transaction() as transaction:
            assert isinstance(transaction, SqlTransaction)
            assert State(transaction, "shop/last").values()[str(number)] == "7" * 1_000
            most = max(most, len(transaction.states_of(PLACE).values(PLACE) or ()))
    assert 5 < most < 15
    database.close()


@pytest.mark.long
def test_changes_come_into_the_table_when_others_let_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A flush that finds the file locked is retried, even if no call follows."""
    monkeypatch.setattr(sqlite, "WAIT_S", 0.01)
    path = tmp_path / "a.sqlite"
    database = SqliteDatabase(path)
    remember(database, "tea", 1)
    remember(database, "tea", 2)
    monkeypatch.setattr(sqlite, "FLUSH_AFTER_S", 0.1)
    others = sqlite3.connect(path, isolation_level=None)
    others.execute("BEGIN IMMEDIATE")
    time.sleep(2.5)  # The first attempt has failed by then.
    others.execute("COMMIT")
    deadline = time.monotonic() + 20
    while rows(path, LOG) and time.monotonic() < deadline:
        time.sleep(0.05)
    assert [row[-1] for row in rows(path, STATE)] == ["2"]
    others.close()
    database.close()
