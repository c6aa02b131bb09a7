"""A bounded source of hourly weather reports, with one partition per airport.

It reads `weather.csv` from the directory in the environment variable FLIGHTS_DATA.
"""

from __future__ import annotations

import asyncio
import csv
import os
from collections.abc import AsyncIterator
from datetime import datetime
from pathlib import Path

from conveyor_sdk import Record, run, source

FIELDS = ("temp", "wind_speed", "visib")

Report = dict[str, float | None]


def rows_of(airport: str) -> list[dict[str, str]]:
    """Return the rows of one airport. The file is in chronological order."""
    with (Path(os.environ["FLIGHTS_DATA"]) / "weather.csv").open(newline="") as file:
        return [row for row in csv.DictReader(file) if row["origin"] == airport]


@source(partitions=["EWR", "JFK", "LGA"], bounded=True, stable_offsets=True)
async def weather(partition: str, resume: int | None) -> AsyncIterator[tuple[Record[Report], int]]:
    """Yield the reports of one airport, starting at row `resume`."""
    rows = await asyncio.to_thread(rows_of, partition)
    for offset in range(resume or 0, len(rows)):
        row = rows[offset]
        report = {name: None if row[name] == "NA" else float(row[name]) for name in FIELDS}
        time = datetime.fromisoformat(row["time_hour"])
        yield Record(report, key=partition, type="weather", event_time=time), offset


if __name__ == "__main__":
    run()
