"""Joins and windows over awkward records; each argument names a service to run.

`shares` divides by zero for one window until the file that `FIXED` names exists.
"""

import json
import os
import sqlite3
import sys
from collections.abc import AsyncGenerator, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

from conveyor_sdk import Busy, Record, run, sink, source, transform
from conveyor_sdk.databases import SqliteDatabase
from conveyor_sdk.state import State, tumbling

START, HOURS, EMPTY_HOUR = datetime(2020, 1, 1, tzinfo=UTC), 72, 5
BINARY_KEY = (128).to_bytes(4)
KIND = Path(os.environ["KIND"]).read_text() if "KIND" in os.environ else ""


def at(hour: float, value: object, key: bytes | str, kind: str) -> Record[object]:
    return Record(value, key=key, type=kind, event_time=START + timedelta(hours=hour))


RECORDS = [
    at(0, {"customer": None}, "7", "order"),
    at(0, {"customer": "7"}, "7", "customer"),
    at(0, {"customer": "7"}, "8", "order"),
    *[at(hour + 0.5, int(hour != EMPTY_HOUR), BINARY_KEY, "sale") for hour in range(HOURS)],
]


@source(bounded=True, stable_offsets=True)
async def shop(resume: int | None) -> AsyncGenerator[tuple[Record[object], int], None]:
    for offset in range(resume or 0, len(RECORDS)):
        yield RECORDS[offset], offset


@transform
def joined(record: Record[object], state: State) -> Iterator[list[object]]:
    if isinstance(record.value, dict):
        join = state.join("order", "customer", within="1h")
        for pair in join.add(record, key=record.value["customer"]):
            yield ["pair", pair.left, pair.right]


@transform
def hours(record: Record[object], state: State) -> Iterator[int]:
    if record.type == "sale":
        window = state.window(tumbling("1h"), key=record.key, of=int)
        window.value = (window.value or 0) + record.value
    yield from closed_hours(state)


@hours.at_end
def closed_hours(state: State) -> Iterator[int]:
    for window in state.windows(tumbling("1h"), of=int).closed(4):
        yield window.value


@transform
def days(record: Record[int], state: State) -> Iterator[list[object]]:
    window = state.window(tumbling("1d"), key=record.key, of=int)
    window.value = (window.value or 0) + 1
    yield from closed_days(state)


@days.at_end
def closed_days(state: State) -> Iterator[list[object]]:
    for window in state.windows(tumbling("1d"), of=int).closed():
        yield ["day", window.start.day, window.value, window.key == BINARY_KEY]


@transform
def shares(record: Record[int], state: State) -> Iterator[list[object]]:
    state.window(tumbling("1h"), key="tea", of=int).value = record.value
    yield from closed_shares(state)


@shares.at_end
def closed_shares(state: State) -> Iterator[list[object]]:
    for window in state.windows(tumbling("1h"), of=int).closed(2):
        divisor = window.value or int(Path(os.environ["FIXED"]).exists())
        yield ["share", (window.start - START) // timedelta(hours=1), 100 // divisor]


@transform
def counted(record: Record[object], state: State) -> list[int]:
    """Count in the kind of state that the file `KIND` names. If it is empty, stall at the sales."""
    if record.type == "sale" and not KIND:
        raise Busy("waiting for the next version", after=0.2)
    seen = state.maps("seen", of=int)["all"] if KIND == "maps" else state.values("seen", of=int)
    seen["count"] = seen.get("count", 0) + 1
    return [seen["count"]]


@sink(database=SqliteDatabase(os.environ["RESULTS"]))
def results(rows: list[list], db: sqlite3.Connection) -> None:
    db.executemany("INSERT INTO results VALUES (?)", [(json.dumps(row),) for row in rows])


run(*[globals()[name] for name in sys.argv[1:]])
