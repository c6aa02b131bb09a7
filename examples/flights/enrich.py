"""A transform that adds airline and airport names, and the delay recovered in flight.

It reads `airlines.csv` and `airports.csv` from the directory in the manifest's `data` setting or
the environment variable FLIGHTS_DATA.
"""

from __future__ import annotations

import csv
import os
from functools import cache
from pathlib import Path

import polars as pl

from conveyor_sdk import Context, run, transform


@cache
def names(path: Path, code: str) -> dict[str, str]:
    """Map the values of the column `code` to the names in a CSV file."""
    with path.open(newline="") as file:
        return {row[code]: row["name"] for row in csv.DictReader(file)}


@transform(name="enrich", version="2")
def enrich(flights: pl.DataFrame, ctx: Context) -> pl.DataFrame:
    """Add four columns. An unknown code gets null as its name."""
    data = Path(ctx.config.get("data") or os.environ["FLIGHTS_DATA"])
    airlines = names(data / "airlines.csv", "carrier")
    airports = names(data / "airports.csv", "faa")
    return flights.with_columns(
        airline_name=pl.col("carrier").replace_strict(airlines, default=None),
        origin_name=pl.col("origin").replace_strict(airports, default=None),
        dest_name=pl.col("dest").replace_strict(airports, default=None),
        delay_recovered=pl.col("dep_delay") - pl.col("arr_delay"),
    )


if __name__ == "__main__":
    run()
