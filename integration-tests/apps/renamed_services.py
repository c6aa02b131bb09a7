"""A counter and an adding sink, each steered by a file in the directory RENAMED_DIRECTORY.

`count` rejects offset 5 while `broken` exists, and routes its outputs to the stage named in its
config. `sums` is busy while `blocked` exists, which keeps counted records in flight.
"""

import os
import sqlite3
from pathlib import Path

from conveyor_sdk import Busy, Context, Record, Reject, run, sink, transform
from conveyor_sdk.databases import SqliteDatabase
from conveyor_sdk.state import State

DIRECTORY = Path(os.environ["RENAMED_DIRECTORY"])


@transform(database=SqliteDatabase(DIRECTORY / "counts.sqlite"))
def count(record: dict, state: State, ctx: Context) -> Record:
    if record["offset"] == 5 and (DIRECTORY / "broken").exists():
        raise Reject(f"broken in {ctx.stage}")
    numbers, part = state.values("numbers"), record["partition"]
    numbers[part] = numbers.get(part, 0) + 1
    return Record(record | {"number": numbers[part]}, route=ctx.config["to"])


@sink(database=SqliteDatabase(DIRECTORY / "sums.sqlite"))
def sums(batch: list[dict], db: sqlite3.Connection) -> None:
    if (DIRECTORY / "blocked").exists():
        (DIRECTORY / "waiting").touch()
        raise Busy("blocked", after=0.1)
    db.executemany(
        "INSERT INTO sums VALUES (?, 1, ?, ?) ON CONFLICT (part) DO UPDATE SET"
        " records = records + 1, total = total + excluded.total, numbers = numbers"
        " + excluded.numbers",
        [(each["partition"], each["offset"], each["number"]) for each in batch],
    )


run()
