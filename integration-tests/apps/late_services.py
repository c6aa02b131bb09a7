"""Counts clicks per minute. Some clicks arrive after their window has closed."""

import asyncio
import os
import sqlite3
from collections.abc import AsyncGenerator, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

from conveyor_sdk import Context, Record, run, sink, source, transform
from conveyor_sdk.databases import SqliteDatabase
from conveyor_sdk.state import Late, State, tumbling

FOLDER = Path(os.environ["LATE_FOLDER"])
BEGIN = datetime(2020, 1, 1, tzinfo=UTC)


@source(stable_offsets=True)
async def clicks(resume: int | None) -> AsyncGenerator[tuple[Record[int], int], None]:
    """Read a growing file in which each line is the second of a click."""
    offset = resume or 0
    while True:
        for second in map(int, (FOLDER / "clicks").read_text().split("\n")[offset:-1]):
            yield Record(second, key="ada", event_time=BEGIN + timedelta(seconds=second)), offset
            offset += 1
        await asyncio.sleep(0.05)


@transform(database=SqliteDatabase(FOLDER / "state.sqlite"))
def per_minute(record: Record[int], state: State) -> Iterator[Record[int]]:
    try:
        window = state.window(tumbling("1m"), key=record.key)
    except Late:
        yield record.to("late")
    else:
        window.value = (window.value or 0) + 1
    for minute in state.windows(tumbling("1m")).closed():
        yield Record(minute.value).to("counts")


@sink(database=SqliteDatabase(FOLDER / "output.sqlite"))
def table(values: list[int], db: sqlite3.Connection, ctx: Context) -> None:
    db.executemany("INSERT INTO output VALUES (?, ?)", [(ctx.stage, one) for one in values])


run()
