"""The job `join` with tables."""

import os
from pathlib import Path

import pyarrow as pa

from conveyor_sdk import run, sink, source
from conveyor_sdk.destinations import Objects, ObjectStoreDestination
from conveyor_sdk.readers import jsonl_tables
from conveyor_sdk.tables import join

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
WEATHER = pa.schema(
    {
        "origin": pa.string(),
        "temp": pa.float64(),
        "wind_speed": pa.float64(),
        "visib": pa.float64(),
        "time_hour": TIME,
    }
)
output = ObjectStoreDestination(os.environ["JOB_OUTPUT"])


@source(bounded=True, stable_offsets=True, event_time="time_hour")
async def flights(resume: int | None):
    for table, offset in jsonl_tables(
        INPUT / "flights.jsonl", resume, columns=FLIGHT.names, schema=FLIGHT
    ):
        yield table, offset


@source(bounded=True, stable_offsets=True, event_time="time_hour")
async def weather(resume: int | None):
    for table, offset in jsonl_tables(INPUT / "weather.jsonl", resume, schema=WEATHER):
        yield table, offset


with_weather = join("with-weather", left="flights", right="weather", on=["origin"], within="0s")


@sink(destination=output)
def archive(table: pa.Table, db: Objects) -> None:
    db.write(table, "flights.parquet")


if __name__ == "__main__":
    run()
