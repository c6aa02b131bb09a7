"""The job `copy` with tables."""

import os
from pathlib import Path

import polars as pl
import pyarrow as pa

from conveyor_sdk import run, sink, source, transform
from conveyor_sdk.destinations import Objects, ObjectStoreDestination
from conveyor_sdk.readers import jsonl_tables

INPUT = Path(os.environ["JOB_INPUT"])
TIME = pa.timestamp("us", "UTC")
FLIGHT = pa.schema(
    {
        "carrier": pa.string(),
        "flight": pa.int64(),
        "origin": pa.string(),
        "dest": pa.string(),
        "dep_delay": pa.int64(),
        "time_hour": TIME,
    }
)
output = ObjectStoreDestination(os.environ["JOB_OUTPUT"])


@source(bounded=True, stable_offsets=True)
async def flights(resume: int | None):
    for table, offset in jsonl_tables(
        INPUT / "flights.jsonl", resume, columns=FLIGHT.names, schema=FLIGHT
    ):
        yield table, offset


@transform
def flown(flights: pl.DataFrame) -> pl.DataFrame:
    return flights.filter(pl.col("dep_delay").is_not_null())


@sink(destination=output)
def archive(table: pa.Table, db: Objects) -> None:
    db.write(table, "flights.parquet")


if __name__ == "__main__":
    run()
