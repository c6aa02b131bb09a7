"""Counts product sales and sums them per minute. Each argument names a service to run.

The source runs until the directory `SPREAD_END` exists, and writes each partition's end offset
there.
"""

import asyncio
import os
import sqlite3
import sys
import time
from collections import Counter
from collections.abc import AsyncGenerator, Iterator
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path

from conveyor_sdk import Context, Record, run, sink, source, transform
from conveyor_sdk.databases import PostgresDatabase, SqliteDatabase
from conveyor_sdk.state import State, tumbling

BEGIN = datetime(2020, 1, 1, tzinfo=UTC)
END = Path(os.environ["SPREAD_END"])
PRODUCTS = 30
made: Counter[str] = Counter()


@source(partitions=["0", "1"], bounded=True, stable_offsets=True)
async def sales(
    partition: str, resume: int | None
) -> AsyncGenerator[tuple[Record[dict[str, int]], int], None]:
    for offset in count(resume or 0):
        if offset % 10 == 0:
            await asyncio.sleep(0.15)
        if offset >= made[partition] and END.exists():
            (END / partition).write_text(str(offset))
            return
        made[partition] = max(made[partition], offset + 1)
        product = str((7 * offset + int(partition)) % PRODUCTS)
        moment = BEGIN + timedelta(seconds=offset)
        yield Record({"price": offset % 11}, key=product, event_time=moment), offset


@transform(database=PostgresDatabase(os.environ["SPREAD_STATE"]))
def per_minute(sale: Record[dict], state: State, ctx: Context) -> Iterator[list[object]]:
    time.sleep(0.002)
    counts = state.values("counts")
    counts[sale.key] = counts.get(sale.key, 0) + 1
    yield ["count", int(sale.key), counts[sale.key], ctx.sidecar]
    minute = state.window(tumbling("1m"), key=sale.key)
    minute.value = (minute.value or 0) + sale.value["price"]
    yield from minutes(state)


@per_minute.at_end
def minutes(state: State) -> Iterator[list[object]]:
    for minute in state.windows(tumbling("1m")).closed():
        number = (minute.start - BEGIN) // timedelta(minutes=1)
        yield ["minute", int(minute.key), number, minute.value]


@sink(database=SqliteDatabase(os.environ["SPREAD_OUTPUT"]))
def results(rows: list[list], db: sqlite3.Connection) -> None:
    db.executemany("INSERT INTO results VALUES (?, ?, ?, ?)", rows)


run(*[globals()[name] for name in sys.argv[1:]])
