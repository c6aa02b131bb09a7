"""Cached state behaves like plain dictionaries, whichever process is killed."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from conveyor_sdk.databases import Database, PostgresDatabase, SqliteDatabase
from conveyor_sdk.destinations.database import SqlTransaction
from conveyor_sdk.destinations.postgresql.database import STAGES_MAX
from conveyor_sdk.state import State
from conveyor_sdk.state.backends.state_table import STATE
from conveyor_sdk.state.backends.state_text import key_of, key_text, value_of

BEGIN = datetime(2026, 1, 1, tzinfo=UTC)
KEYS = (
    *range(18),
    "",
    "5",
    "null",
    "Käse",
    'a "b"',
    "a\\b\n",
    "\u200b",
    "𝄞",
    ("a", 1),
    ("a", "1"),
    None,
)
VALUES = (
    0,
    -7,
    2**70,
    1.5,
    True,
    False,
    None,
    "",
    "tea",
    'a "b"\\\n',
    "𝄞",
    [1, "a"],
    {"a": [None]},
)


class HandlerError(Exception):
    """A simulated handler failure."""


class Model:
    """A stage's expected state in plain dictionaries, and the calls that change it."""

    def __init__(self, seed: int) -> None:
        self.chance = random.Random(seed)
        self.values: dict[Any, Any] = {}
        self.timers: dict[Any, datetime] = {}
        self.now = BEGIN

    def call(self, transaction: SqlTransaction) -> None:
        """Simulate a call that changes and checks state, and sometimes fails at its end."""
        before = dict(self.values), dict(self.timers)
        self.now += timedelta(seconds=self.chance.randrange(3))
        with suppress(HandlerError), transaction.part():
            state = State(transaction, "shop/last", self.now)
            for _ in range(self.chance.randint(1, 12)):
                self.record(state)
            state.leave()
            if self.chance.random() < 0.2:
                self.values, self.timers = before
                raise HandlerError

    def record(self, state: State) -> None:
        values, timers, chance = state.values(), state.timers(), self.chance
        key, number = chance.choice(KEYS), chance.randrange(1_000)
        match chance.choice(["set", "add", "delete", "get", "timer", "cancel", "due", "items"]):
            case "set":
                values[key] = self.values[key] = chance.choice(VALUES)
            case "add" if type(self.values.get(key, 0)) is int:
                others = [one for one in KEYS[:9] if type(self.values.get(one, 0)) is int]
                numbers = dict.fromkeys([key, *others], number)
                values.add(numbers)
                self.values.update({one: self.values.get(one, 0) + number for one in numbers})
            case "delete":
                assert values.pop(key, None) == self.values.pop(key, None)
            case "get":
                assert values.get(key) == self.values.get(key)
            case "timer":
                self.timers[key] = self.now + timedelta(seconds=chance.randint(1, 60))
                timers.set(key, self.timers[key])
            case "cancel":
                timers.cancel(key)
                self.timers.pop(key, None)
            case "due":
                due = {one.key: one.time for one in timers.due()}
                assert due == {one: at for one, at in self.timers.items() if at <= self.now}
                self.timers = {one: at for one, at in self.timers.items() if at > self.now}
            case "items":
                if chance.random() < 0.1:  # This reads the table.
                    assert repr(dict(values.items())) == repr(self.in_order())

    def in_order(self) -> dict[Any, Any]:
        """Return the values in the order in which the table has their keys."""
        return dict(sorted(self.values.items(), key=lambda item: key_text(item[0])))


@pytest.fixture
def another(target: Any) -> Iterator[Callable[[], Database]]:
    """Return a function that opens the database as another process would."""
    database, made = target.database, list[Database]()

    def connected() -> Database:
        if isinstance(database, SqliteDatabase):
            made.append(SqliteDatabase(database._path))
        else:
            made.append(PostgresDatabase(database._conninfo))
        return made[-1]

    yield connected
    for one in made:
        one.close()


@pytest.mark.long
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in (1, 2, 3))]
)
def test_a_state_is_what_dictionaries_would_be(
    target: Any, another: Callable[[], Database], seed: int
) -> None:
    """State matches the model when two processes alternate and are sometimes killed."""
    model = Model(seed)
    processes = [another(), another()]
    for _ in range(150):
        one = int(model.chance.random() < 0.1)
        if model.chance.random() < 0.05:
            processes[one] = another()  # Simulate a kill and restart.
        if model.chance.random() < 0.02:
            processes[one].flush()
        with processes[one].transaction() as transaction:
            assert isinstance(transaction, SqlTransaction)
            for _ in range(model.chance.choice([1, 1, 1, 3])):
                model.call(transaction)
    for process in processes:
        process.flush()
    with target.database.transaction() as transaction:
        assert isinstance(transaction, SqlTransaction)
        found = transaction.execute(
            f"SELECT key, value FROM {STATE} WHERE name = ? ORDER BY key", ("values",)
        )
    assert repr(model.in_order()) == repr(
        dict(sorted([(key_of(key), value_of(value)) for key, value in found], key=_text))
    )


def _text(item: tuple[Any, Any]) -> str:
    return key_text(item[0])


def test_what_others_change_by_sql_is_seen(another: Callable[[], Database]) -> None:
    """The next call sees changes made by SQL, whichever process made them."""
    database = another()

    def counted(*statement: object) -> object:
        with database.transaction() as transaction:
            assert isinstance(transaction, SqlTransaction)
            state = State(transaction, "shop/last")
            values = state.values()
            values["tea"] = found = values.get("tea", 0) + 1
            state.save()
            if statement:
                transaction.connection.execute(*statement)
            return found

    change = f"UPDATE {STATE} SET value = '10'"
    assert [counted(), counted(), counted(change), counted()] == [1, 2, 3, 11]
    with another().transaction() as transaction:
        assert isinstance(transaction, SqlTransaction)
        transaction.execute(change, ())
    assert [counted(), counted()] == [11, 12]


def test_stages_of_former_pipelines_are_forgotten(postgresql: str) -> None:
    """The cache evicts the stages of old incarnations, and counts stay correct."""
    database = PostgresDatabase(postgresql)
    for _ in range(2):
        for number in range(STAGES_MAX + 3):
            with database.transaction() as transaction:
                assert isinstance(transaction, SqlTransaction)
                state = State(transaction, f"shop@{number}/last")
                state.values()["tea"] = counted = state.values().get("tea", 0) + 1
                state.leave()
    assert counted == 2
    assert len(database._stages) == STAGES_MAX
    database.close()
