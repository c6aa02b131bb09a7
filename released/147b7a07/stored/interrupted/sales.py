"""An application that uses every kind of state and every exactly-once destination.

Files in its directory control it: the sources wait at the offset in `limit`, and while `hold`
exists the stages named `held` are busy, so no source position advances.
"""

import asyncio
import json
import os
import sqlite3
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import closing
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from operator import add
from pathlib import Path
from typing import Any

from conveyor_sdk import Busy, Context, Record, Reject, run, sink, source, transform
from conveyor_sdk.databases import (
    DeltaDatabase,
    FileDatabase,
    Files,
    KafkaDatabase,
    Messages,
    ObjectDatabase,
    Objects,
    PendingRows,
    PostgresDatabase,
    Rows,
    SqliteDatabase,
    TwoPhaseDatabase,
)
from conveyor_sdk.state import Join, State, session, sliding, tumbling

os.chdir(Path(__file__).parent)
SALES = 30
START = datetime(2026, 1, 1, tzinfo=UTC)
HOLD = Path("hold")
Row = dict[str, Any]
Offsets = AsyncIterator[tuple[Record[Row], int]]
postgresql = PostgresDatabase(os.environ["SALES_POSTGRESQL"])
results = SqliteDatabase("results.sqlite")
WINDOWS = {
    "tumbling": tumbling("10m"),
    "sliding": sliding("20m", every="10m"),
    "session": session("5m", merge=add),
}


def limit() -> int:
    return int(Path("limit").read_text())


async def sales_from(resume: int | None, partition: str) -> Offsets:
    for n in range(resume or 0, SALES):
        while n >= limit():  # noqa: ASYNC110 - another process writes the file
            await asyncio.sleep(0.05)
        product, kind = [("tea", "order"), ("Käse", "payment")][n % 2]
        sale = {"n": n, "partition": partition}
        yield Record(sale, key=product, type=kind, event_time=START + timedelta(minutes=n)), n


@source(bounded=True, stable_offsets=True)
async def sales(resume: int | None) -> Offsets:
    async for sale in sales_from(resume, "only"):
        yield sale


@source(partitions=lambda: ["north", "south"], bounded=True, stable_offsets=True)
async def stores(partition: str, resume: int | None) -> Offsets:
    async for sale in sales_from(resume, partition):
        yield sale


@transform
def items(sale: Row) -> Iterator[Row]:
    """Emit no, one or two records, so that record IDs are derived and have gaps."""
    for item in range(sale["n"] % 3):
        yield {"id": f"{sale['partition']}-{sale['n']}-{item}"}


def payments(state: State) -> Join:
    return state.join("order", "payment", within=("0s", "5m"), outer="left")


def update(sale: Record[Row], state: State) -> Iterator[Row]:
    n, product, time = sale.value["n"], sale.key, sale.event_time
    assert time is not None
    totals, previous = state.values("totals"), state.values("previous", kept="7d")
    history, digits = state.lists("history")[product], state.maps("digits")[product]
    before = previous.get((product, 1))
    totals[product] = totals.get(product, 0) + n
    previous[product, 1] = {"price": Decimal(f"{n}.50"), "half": n / 2}
    history.append(n)
    digits[str(n % 10)] = digits.get(str(n % 10), 0) + 1
    yield {
        "sale": n,
        "total": totals[product],
        "previous": before,
        "history": list(history),
        "digits": dict(digits),
    }
    state.timers("reminders").set(n, time + timedelta(minutes=15), {"of": product})
    for kind in WINDOWS.values():
        for window in state.windows(kind).of(product, time):
            window.value = (window.value or 0) + n
    for pair in payments(state).add(sale, key=n % 5):
        yield {"order": pair.left["n"], "payment": pair.right["n"]}
    yield from due(state)


def due(state: State) -> Iterator[Row]:
    for timer in state.timers("reminders").due():
        yield {"timer": timer.key, **timer.value}
    for name, kind in WINDOWS.items():
        for window in state.windows(kind).closed():
            minute = (window.start - START) // timedelta(minutes=1)
            yield {name: minute, "of": window.key, "total": window.value}
    for pair in payments(state).unmatched():
        yield {"order": pair.left["n"], "payment": None}


transform(name="sqlite-state", database=SqliteDatabase("state.sqlite"))(update).at_end(due)
transform(name="postgresql-state", database=postgresql)(update).at_end(due)


class LoggedDatabase(SqliteDatabase):
    """Keeps its state log during the hold, however long the other stages take."""

    def flush(self) -> None:
        if not HOLD.exists():
            super().flush()


@transform(database=LoggedDatabase("logged.sqlite"))
def logged_state(sale: Row, state: State) -> Row:
    """Change state without queries, which would flush the state log."""
    n = sale["n"]
    state.values("sums").add({"all": n})
    state.lists("numbers")["all"].append(n)
    state.maps("squares")["all"][str(n)] = n * n
    return {"sale": n}


@logged_state.at_end
def summary(state: State) -> Iterator[Row]:
    sums = state.values("sums")
    if "all" in sums:
        numbers, squares = list(state.lists("numbers")["all"]), dict(state.maps("squares")["all"])
        yield {"sum": sums.pop("all"), "numbers": numbers, "squares": squares}


@sink(database=results)
def collect(rows: list[Row], db: sqlite3.Connection, ctx: Context) -> None:
    if ctx.stage == "held" and HOLD.exists():
        raise Busy("held until the upgrade")
    stage = f"{ctx.pipeline.rpartition('/')[2]}/{ctx.stage}"
    db.executemany("INSERT INTO results VALUES (?, ?)", [(stage, json.dumps(row)) for row in rows])


@sink(database=results)
def picky(row: Row, db: sqlite3.Connection) -> None:
    if row["id"] == "north-4-0" and not Path("fixed").exists():
        raise Reject("a bug that is fixed after the upgrade")
    db.execute("INSERT INTO results VALUES ('sinks/sqlite', ?)", (json.dumps(row),))


@sink(database=postgresql)
def to_postgresql(row: Row, db: Any) -> None:
    db.execute("INSERT INTO items VALUES (%s)", (row["id"],))


@sink(database=FileDatabase("files"))
def to_files(row: Row, db: Files) -> None:
    db.write(row, "items.csv")


@sink(database=ObjectDatabase("objects"))
def to_objects(row: Row, db: Objects) -> None:
    db.write(row, "items.jsonl")


@sink(database=DeltaDatabase("delta"))
def to_delta(row: Row, db: Rows) -> None:
    db.write(row)


@sink(database=KafkaDatabase(os.environ["SALES_KAFKA"]))
def to_kafka(row: Row, db: Messages) -> None:
    db.write(row, "items")


class Exports:
    """A two-phase target that cannot commit during the hold: a decided transaction stays open."""

    path = Path("exports")

    def prepare(self, token: str, rows: Sequence[Any]) -> None:
        (self.path / f"{token}.prepared").write_text(json.dumps(rows))

    def commit(self, token: str) -> None:
        if (file := self.path / f"{token}.prepared").exists():
            if HOLD.exists():
                Path("decided").touch()
                raise OSError("held until the upgrade")
            file.rename(file.with_suffix(".json"))

    def abort(self, token: str) -> None:
        (self.path / f"{token}.prepared").unlink(missing_ok=True)

    def prepared(self) -> list[str]:
        return [file.stem for file in self.path.glob("*.prepared")]


decisions = SqliteDatabase("decisions.sqlite")


@sink(database=TwoPhaseDatabase("exports", Exports(), decisions, prepared_timeout="36500d"))
def to_exports(row: Row, db: PendingRows) -> None:
    db.write(row)


Exports.path.mkdir(exist_ok=True)
with closing(sqlite3.connect("results.sqlite")) as first:
    first.execute("CREATE TABLE IF NOT EXISTS results (stage, row)")
run()
