"""A transform that filters out cancelled flights, which have no departure time."""

from __future__ import annotations

import pyarrow as pa

from conveyor_sdk import run, transform


@transform(name="drop-cancelled", version="2")
def drop_cancelled(flights: pa.Table) -> pa.Table:
    """Return the flights that departed."""
    return flights.filter(flights["dep_time"].is_valid())


if __name__ == "__main__":
    run()
