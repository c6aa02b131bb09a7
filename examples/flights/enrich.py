"""A transform that adds airline and airport names, and the delay recovered in flight.

It reads `airlines.csv` and `airports.csv` from the directory in the manifest's `data` setting or
the environment variable FLIGHTS_DATA.
"""

from __future__ import annotations

import csv
import os
from functools import cache
from pathlib import Path
from typing import Any

from conveyor_sdk import Context, run, transform

Flight = dict[str, Any]


@cache
def names(path: Path, code: str) -> dict[str, str]:
    """Map the values of the column `code` to the names in a CSV file."""
    with path.open(newline="") as file:
        return {row[code]: row["name"] for row in csv.DictReader(file)}


@transform(name="enrich", version="1")
def enrich(flights: list[Flight], ctx: Context) -> list[Flight]:
    """Add four fields to each flight. An unknown code gets None as its name."""
    data = Path(ctx.config.get("data") or os.environ["FLIGHTS_DATA"])
    airlines = names(data / "airlines.csv", "carrier")
    airports = names(data / "airports.csv", "faa")
    for flight in flights:
        departure, arrival = flight["dep_delay"], flight["arr_delay"]
        known = departure is not None and arrival is not None
        flight["airline_name"] = airlines.get(flight["carrier"])
        flight["origin_name"] = airports.get(flight["origin"])
        flight["dest_name"] = airports.get(flight["dest"])
        flight["delay_recovered"] = departure - arrival if known else None
    return flights


if __name__ == "__main__":
    run()
