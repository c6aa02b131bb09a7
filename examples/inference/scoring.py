"""Scores flights with a model, a table at a time, and saves the scores exactly once."""

import numpy as np
import pyarrow as pa
from model import FEATURES, features, flights, trained

from conveyor_sdk import Reject, run, sink, source, transform
from conveyor_sdk.destinations import SqliteDatabase

FLIGHTS = 100_000
TABLE_ROWS = 5_000
INPUT = pa.schema({"id": pa.int64(), **dict.fromkeys(FEATURES, pa.float64())})

MODEL = trained(flights(first=10**9, count=20_000))


@source(bounded=True, stable_offsets=True)
async def departures(resume):
    start = resume or 0
    for first in range(start - start % TABLE_ROWS, FLIGHTS, TABLE_ROWS):
        skipped = max(0, start - first)
        yield flights(first, TABLE_ROWS).slice(skipped), first + skipped


@transform(schema=INPUT, row_for_row=True)
def scored(table: pa.Table) -> pa.Table:
    x = features(table)
    if not np.isfinite(x).all():
        raise Reject(f"one of {', '.join(FEATURES)} is missing or not finite")
    return pa.table({"id": table["id"], "p_late": MODEL.probability(x)})


@sink(destination=SqliteDatabase("scores.sqlite"))
def scores(table: pa.Table, db) -> None:
    db.execute("CREATE TABLE IF NOT EXISTS scores (id INTEGER, p_late REAL)")
    db.write(table, "scores")


if __name__ == "__main__":
    run()
