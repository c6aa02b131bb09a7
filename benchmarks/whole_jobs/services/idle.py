"""An idle pipeline that passes one row at a time: `JOB_FORM` is `tables` or `records`.

The source emits `JOB_ROWS` rows, with a pause before each. The sink appends each row's latency in
seconds to the file `latencies` in `JOB_OUTPUT`, and commits to SQLite as exactly-once requires.
"""

import asyncio
import os
import time
from pathlib import Path

import pyarrow as pa

from conveyor_sdk import run, sink, source, transform
from conveyor_sdk.destinations import SqliteDatabase

TABLES = os.environ["JOB_FORM"] == "tables"
OUTPUT = Path(os.environ["JOB_OUTPUT"])
PAUSE_S = 0.05
database = SqliteDatabase(OUTPUT / "sink.sqlite")


@source(bounded=True, stable_offsets=True)
async def ticks(resume: int | None):
    for number in range(resume or 0, int(os.environ["JOB_ROWS"])):
        await asyncio.sleep(PAUSE_S)
        row = {"number": number, "made": time.monotonic()}
        yield pa.Table.from_pylist([row]) if TABLES else row, number


def arrived(made: float) -> None:
    latency = time.monotonic() - made
    with (OUTPUT / "latencies").open("a") as file:
        print(latency, file=file)


if TABLES:

    @transform
    def identity(table: pa.Table) -> pa.Table:
        return table

    @sink(destination=database)
    def stopwatch(table: pa.Table, db) -> None:
        for made in table["made"].to_pylist():
            arrived(made)

else:

    @transform
    def identity(row: dict) -> dict:
        return row

    @sink(destination=database)
    def stopwatch(row: dict, db) -> None:
        arrived(row["made"])


if __name__ == "__main__":
    run()
