"""A sink that writes one row per airport and hour to PostgreSQL or SQLite.

The table has no key, so a redelivered record would insert a second row. `destination=` prevents
that by committing the rows together with their record IDs.
"""

from __future__ import annotations

from typing import Any

import store

from conveyor_sdk import run, sink
from conveyor_sdk.destinations import PostgresDatabase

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


@sink(destination=database)
def delays(hours: list[dict[str, Any]], db: Any) -> None:
    """Insert a batch of rows."""
    cursor = db.cursor()
    cursor.execute(TABLE)
    cursor.executemany(INSERT, [[hour[name] for name in COLUMNS] for hour in hours])


if __name__ == "__main__":
    run()
