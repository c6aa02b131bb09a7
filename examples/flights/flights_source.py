"""A bounded source of flights, with one partition per month.

It reads `flights.csv` from the directory in the manifest's `data` setting or the environment
variable FLIGHTS_DATA. FLIGHTS_MONTHS (default 12) limits the number of months. A record's offset is
its row number within the month, so a flight keeps its record ID when it is replayed after a crash.
The optional `event_time` setting names the column to use as the event time.
"""

from __future__ import annotations

import asyncio
import csv
import os
import threading
from collections.abc import AsyncIterator
from datetime import datetime
from functools import cache
from itertools import islice
from pathlib import Path

from conveyor_sdk import Context, Record, run, source

TEXT = {"carrier", "tailnum", "origin", "dest", "time_hour"}
MONTH_COLUMN = 1
ROWS_PER_STEP = 1_000

Flight = dict[str, str | int | None]
Index = tuple[list[str], dict[str, list[tuple[int, int]]]]

indexing = threading.Lock()


def months() -> list[str]:
    """Return the names of the partitions."""
    return [f"{month:02}" for month in range(1, int(os.environ.get("FLIGHTS_MONTHS", "12")) + 1)]


@cache
def lines_by_month(path: Path) -> Index:
    """Return the column names, and the byte ranges of each month's rows."""
    places: dict[str, list[tuple[int, int]]] = {}
    with path.open("rb") as file:
        columns = file.readline().decode().strip().split(",")
        current, start, position = "", file.tell(), file.tell()
        for line in file:
            month = line.split(b",", MONTH_COLUMN + 1)[MONTH_COLUMN].decode().zfill(2)
            if month != current:
                if current:
                    places.setdefault(current, []).append((start, position))
                current, start = month, position
            position += len(line)
        if current:
            places.setdefault(current, []).append((start, position))
    return columns, places


def indexed(path: Path) -> Index:
    """Return the index, building it only once if several partitions start together."""
    with indexing:
        return lines_by_month(path)


def parsed(columns: list[str], kinds: list[type[str] | type[int]], values: list[str]) -> Flight:
    """Parse one row: NA becomes None, and all but the text columns become integers."""
    return {
        column: None if value == "NA" else kind(value)
        for column, kind, value in zip(columns, kinds, values, strict=True)
    }


def timed(flight: Flight, column: str) -> Record[Flight]:
    """Return the flight as a record whose event time is taken from `column`."""
    return Record(flight, event_time=datetime.fromisoformat(str(flight[column])))


@source(name="flights", partitions=months, bounded=True, stable_offsets=True, version="1")
async def flights(
    partition: str, resume: int | None, ctx: Context
) -> AsyncIterator[tuple[Flight | Record[Flight], int]]:
    """Yield the flights of one month, starting at row `resume`."""
    path = Path(ctx.config.get("data") or os.environ["FLIGHTS_DATA"]) / "flights.csv"
    columns, places = await asyncio.to_thread(indexed, path)
    kinds = [str if column in TEXT else int for column in columns]
    timed_by, offset = ctx.config.get("event_time"), 0
    with path.open("rb") as file:
        for start, end in places.get(partition, []):
            file.seek(start)
            lines = file.read(end - start).decode().splitlines()
            skipped = min(max((resume or 0) - offset, 0), len(lines))
            offset += skipped
            rows = csv.reader(lines[skipped:])
            while step := list(islice(rows, ROWS_PER_STEP)):
                for values in step:
                    flight = parsed(columns, kinds, values)
                    yield timed(flight, timed_by) if timed_by else flight, offset
                    offset += 1


if __name__ == "__main__":
    run()
