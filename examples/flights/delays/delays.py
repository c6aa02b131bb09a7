"""A sink that writes a row for each airport and hour, into PostgreSQL or SQLite (`store.py`).

The table has no key, so an hour that came twice would stand there twice. With `database=` the rows
are committed together with the note of which records they are, and none does.
"""

from __future__ import annotations

from typing import Any

import store

from conveyor_sdk import run, sink
from conveyor_sdk.databases import PostgresDatabase

TABLE = """
CREATE TABLE IF NOT EXISTS delays (
    origin TEXT, time_hour TEXT, flights INTEGER, minutes INTEGER, worst INTEGER,
    temp DOUBLE PRECISION, wind_speed DOUBLE PRECISION, visib DOUBLE PRECISION
)
"""
COLUMNS = ("origin", "time_hour", "flights", "minutes", "worst", "temp", "wind_speed", "visib")

database = store.database()
INSERT = "INSERT INTO delays VALUES (?, ?, ?, ?, ?, ?, ?, ?)"
if isinstance(database, PostgresDatabase):
    INSERT = INSERT.replace("?", "%s")


@sink(database=database)
def delays(hours: list[dict[str, Any]], db: Any) -> None:
    """Write a batch."""
    cursor = db.cursor()
    cursor.execute(TABLE)
    cursor.executemany(INSERT, [[hour[name] for name in COLUMNS] for hour in hours])


if __name__ == "__main__":
    run()
