"""The job `hourly` with tables."""

import os
from pathlib import Path

import polars as pl
import pyarrow as pa

from conveyor_sdk import run, sink, source, transform
from conveyor_sdk.destinations import Objects, ObjectStoreDestination
from conveyor_sdk.readers import jsonl_tables
from conveyor_sdk.state import tumbling
from conveyor_sdk.tables import aggregate, count, maximum, total

INPUT = Path(os.environ["JOB_INPUT"])
FLIGHT = pa.schema(
    {"origin": pa.string(), "dep_delay": pa.int64(), "time_hour": pa.timestamp("us", "UTC")}
)
output = ObjectStoreDestination(os.environ["JOB_OUTPUT"])


@source(bounded=True, stable_offsets=True, event_time="time_hour")
async def flights(resume: int | None):
    for table, offset in jsonl_tables(
        INPUT / "flights.jsonl", resume, columns=FLIGHT.names, schema=FLIGHT
    ):
        yield table, offset


@transform
def flown(flights: pl.DataFrame) -> pl.DataFrame:
    return flights.filter(pl.col("dep_delay").is_not_null())


per_hour = aggregate(
    "per-hour",
    window=tumbling("1h"),
    by=["origin"],
    flights=count(),
    minutes=total("dep_delay"),
    worst=maximum("dep_delay"),
)


@sink(destination=output)
def hours(table: pa.Table, db: Objects) -> None:
    db.write(table, "hours.jsonl")


if __name__ == "__main__":
    run()
