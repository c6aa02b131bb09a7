"""A sink that increments totals, so it has no key of its own to deduplicate on."""

import os
import sqlite3

from conveyor_sdk import run, sink
from conveyor_sdk.databases import SqliteDatabase


@sink(database=SqliteDatabase(os.environ["SUM_OUTPUT"]))
def sums(batch: list[dict], db: sqlite3.Connection) -> None:
    rows = [(each["partition"], each["offset"], each["number"]) for each in batch]
    db.executemany(
        "INSERT INTO sums VALUES (?, 1, ?, ?) ON CONFLICT (part) DO UPDATE SET"
        " records = records + 1, total = total + excluded.total, numbers = numbers"
        " + excluded.numbers",
        rows,
    )


run()
