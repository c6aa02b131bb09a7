"""A source of tables, an aggregation and a transactional sink. `TABLES_ROLE` selects one of them.

The source reads up to the offset in the file `available`. Its tables have the size in the file
`size`, or random sizes without that file.
"""

import asyncio
import os
import random
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import Any

import pyarrow as pa

from conveyor_sdk import run, sink, source
from conveyor_sdk.databases import SqliteDatabase
from conveyor_sdk.state import tumbling
from conveyor_sdk.tables import aggregate, count, sql, total

DIRECTORY = Path(os.environ["TABLES_DIRECTORY"])


def setting(name: str) -> int:
    path = DIRECTORY / name
    return int(path.read_text()) if path.exists() else 0


@source(bounded=True, stable_offsets=True, key="key", event_time="time")
async def numbers(resume: int | None) -> AsyncGenerator[tuple[pa.Table, int], None]:
    first = resume or 0
    while first < int(os.environ["TABLES_ROWS"]):
        size = setting("size") or random.choice((1, 7, 60, 150))
        rows = range(first, min(setting("available"), first + size))
        if rows:
            times = pa.array(rows, pa.timestamp("s", "UTC"))
            keys = [str(row % 3) for row in rows]
            yield pa.table({"number": rows, "key": keys, "time": times}), first
            first = rows.stop
        await asyncio.sleep(0.02)


windows = aggregate(
    "windows",
    window=tumbling("100s"),
    by=["key"],
    database=SqliteDatabase(DIRECTORY / "state.sqlite"),
    numbers=count(),
    total=total("number"),
)
if os.environ.get("TABLES_QUERY"):
    state = SqliteDatabase(DIRECTORY / "query.sqlite")
    windows = sql("windows", os.environ["TABLES_QUERY"], database=state)


@sink(destination=SqliteDatabase(DIRECTORY / "output.sqlite"))
def store(table: pa.Table, db: Any) -> None:
    db.write(table.select(["key", "numbers", "total"]), "windows")


run({"numbers": numbers, "windows": windows, "store": store}[os.environ["TABLES_ROLE"]])
