"""The job `load` with tables."""

import os
from pathlib import Path

import pyarrow as pa

from conveyor_sdk import run, sink, source
from conveyor_sdk.destinations import PostgresDatabase
from conveyor_sdk.readers import csv_tables

INPUT = Path(os.environ["JOB_INPUT"])
database = PostgresDatabase(os.environ["JOB_DATABASE"])


@source(bounded=True, stable_offsets=True)
async def flights(resume: int | None):
    for table, offset in csv_tables(INPUT / "flights.csv", resume):
        yield table, offset


@sink(destination=database)
def warehouse(table: pa.Table, db) -> None:
    db.write(table, "flights")


if __name__ == "__main__":
    run()
