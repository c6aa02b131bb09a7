"""A source whose tables differ on every read, and a stateless transform that sums each table."""

import os
import random
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from conveyor_sdk import Busy, run, sink, source, transform
from conveyor_sdk.databases import SqliteDatabase

DIRECTORY = Path(os.environ["RECUT_DIRECTORY"])
output = SqliteDatabase(DIRECTORY / "output.sqlite")


@source(bounded=True, stable_offsets=True, key="key")
async def numbers(resume: int | None) -> AsyncGenerator[tuple[pa.Table, int], None]:
    first, count = resume or 0, int(os.environ["RECUT_ROWS"])
    while first < count:
        rows = range(first, min(count, first + random.choice((1, 1, 7, 150, 400))))
        yield pa.table({"number": rows, "key": [str(row % 5) for row in rows]}), first
        first = rows.stop


@transform
def sums(table: pa.Table) -> pa.Table:
    return pa.table({"numbers": [len(table)], "total": [pc.sum(table["number"]).as_py()]})


@sink(destination=output)
def store(table: pa.Table, db: Any) -> None:
    db.write(table, "sums")


@sink
def gate(table: pa.Table) -> None:
    """Keeps the source from committing its position until the gate is opened."""
    if not (DIRECTORY / "opened").exists():
        raise Busy("the gate is closed", after=0.2)


run()
