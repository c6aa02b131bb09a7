"""The job `load` with tables."""

import os
from pathlib import Path

import pyarrow as pa
import pyarrow.compute as pc

from conveyor_sdk import run, sink, source
from conveyor_sdk.destinations import PostgresDatabase
from conveyor_sdk.readers import csv_tables

INPUT = Path(os.environ["JOB_INPUT"])
INTEGERS = [
    *("year", "month", "day", "dep_time", "sched_dep_time", "dep_delay", "arr_time"),
    *("sched_arr_time", "arr_delay", "flight", "air_time", "distance", "hour", "minute"),
]
TYPES = pa.schema({**dict.fromkeys(INTEGERS, pa.int64()), "time_hour": pa.timestamp("us", "UTC")})
database = PostgresDatabase(os.environ["JOB_DATABASE"])


@source(bounded=True, stable_offsets=True)
async def flights(resume: int | None):
    for table, offset in csv_tables(INPUT / "flights.csv", resume, schema=TYPES):
        yield table, offset


@sink(destination=database)
def warehouse(table: pa.Table, db) -> None:
    # The reader keeps an empty string, whereas COPY and dlt load it as null.
    tailnum = pc.if_else(pc.equal(table["tailnum"], ""), None, table["tailnum"])
    db.write(table.drop_columns("tailnum").append_column("tailnum", tailnum), "flights")


if __name__ == "__main__":
    run()
