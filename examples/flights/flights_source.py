"""A bounded source of flights as Arrow tables, with one partition per month.

It reads `flights.csv` from the directory in the manifest's `data` setting or the environment
variable FLIGHTS_DATA. FLIGHTS_MONTHS (default 12) limits the number of months, and
FLIGHTS_PAUSE_SECONDS (default 0) is a pause after each table. A row's offset is its number within
the month, so the source can resume at any row.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import AsyncIterator
from functools import cache
from pathlib import Path

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import csv

from conveyor_sdk import Context, run, source

ROWS_PER_TABLE = 2_000

reading = threading.Lock()


def months() -> list[str]:
    """Return the names of the partitions."""
    return [f"{month:02}" for month in range(1, int(os.environ.get("FLIGHTS_MONTHS", "12")) + 1)]


@cache
def year_in(path: Path) -> pa.Table:
    """Read the whole file, in which NA means null."""
    options = csv.ConvertOptions(
        column_types={"time_hour": pa.string()}, null_values=["NA"], strings_can_be_null=True
    )
    return csv.read_csv(path, convert_options=options)


def month_in(path: Path, month: int) -> pa.Table:
    """Return the flights of one month. The file is read once, for all partitions."""
    with reading:
        year = year_in(path)
    return year.filter(pc.equal(year["month"], month))


@source(
    name="flights",
    partitions=months,
    bounded=True,
    stable_offsets=True,
    event_time="time_hour",
    version="2",
)
async def flights(
    partition: str, resume: int | None, ctx: Context
) -> AsyncIterator[tuple[pa.Table, int]]:
    """Yield the flights of one month, starting at row `resume`."""
    path = Path(ctx.config.get("data") or os.environ["FLIGHTS_DATA"]) / "flights.csv"
    month = await asyncio.to_thread(month_in, path, int(partition))
    for offset in range(resume or 0, month.num_rows, ROWS_PER_TABLE):
        yield month.slice(offset, ROWS_PER_TABLE), offset
        await asyncio.sleep(float(os.environ.get("FLIGHTS_PAUSE_SECONDS", "0")))


if __name__ == "__main__":
    run()
