"""A sink that appends flights to SQLite exactly once.

The environment variable WAREHOUSE_DATABASE names the file. The table has no key, so a redelivered
flight would be a second row. `destination=` prevents that by committing the rows together with
their record IDs.
"""

from __future__ import annotations

import os
import sqlite3
from contextlib import closing
from typing import Any

import pyarrow as pa

from conveyor_sdk import run, sink
from conveyor_sdk.destinations import SqliteDatabase

DATABASE = os.environ["WAREHOUSE_DATABASE"]
SCHEMA = """
PRAGMA journal_mode = WAL;  -- so that the demo can read while the sink writes
CREATE TABLE IF NOT EXISTS flights (
    year INTEGER, month INTEGER, day INTEGER,
    dep_time INTEGER, sched_dep_time INTEGER, dep_delay INTEGER,
    arr_time INTEGER, sched_arr_time INTEGER, arr_delay INTEGER,
    carrier TEXT, flight INTEGER, tailnum TEXT, origin TEXT, dest TEXT,
    air_time INTEGER, distance INTEGER, hour INTEGER, minute INTEGER, time_hour TEXT,
    airline_name TEXT, origin_name TEXT, dest_name TEXT, delay_recovered INTEGER
);
"""


@sink(name="warehouse", destination=SqliteDatabase(DATABASE), version="2")
def warehouse(flights: pa.Table, db: Any) -> None:
    """Append a table of flights."""
    db.write(flights, "flights")


if __name__ == "__main__":
    with closing(sqlite3.connect(DATABASE)) as setup:
        setup.executescript(SCHEMA)
    run()
