"""Some rows, and then silence, for declared aggregations. Each argument names a service."""

import asyncio
import os
import sqlite3
import sys
from collections.abc import AsyncGenerator
from datetime import UTC, datetime
from pathlib import Path

import pyarrow as pa

from conveyor_sdk import run, sink, source
from conveyor_sdk.destinations import SqliteDatabase
from conveyor_sdk.state import tumbling
from conveyor_sdk.tables import aggregate, count, total

DIRECTORY = Path(os.environ["IDLE_DIRECTORY"])
ROWS = 5


@source(stable_offsets=True, event_time="at")
async def orders(resume: int | None) -> AsyncGenerator[tuple[pa.Table, int], None]:
    """Yield table N when the file `send-N` exists, with that file's time."""
    (DIRECTORY / "started").touch()
    for number in range((resume or 0) // ROWS, 3):
        while not (signal := DIRECTORY / f"send-{number}").exists():
            await asyncio.sleep(0.05)
        moment = datetime.fromtimestamp(signal.stat().st_mtime, UTC)
        yield pa.table({"at": [moment] * ROWS}), number * ROWS
    await asyncio.Event().wait()


fine = aggregate(
    "fine", window=tumbling("100ms"), n=count(), database=SqliteDatabase(DIRECTORY / "fine.sqlite")
)
coarse = aggregate(
    "coarse", window=tumbling("1s"), n=total("n"), database=SqliteDatabase(DIRECTORY / "s.sqlite")
)


@sink(database=SqliteDatabase(DIRECTORY / "totals.sqlite"))
def totals(rows: list[dict[str, object]], db: sqlite3.Connection) -> None:
    if (DIRECTORY / "hold").exists():
        (DIRECTORY / "held").touch()
        os._exit(1)
    db.executemany("INSERT INTO totals VALUES (:window_start, :n)", rows)


run(*[globals()[name] for name in sys.argv[1:]])
