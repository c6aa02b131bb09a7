"""Services that take tables or single records; each argument names a service to run."""

import os
import sqlite3
import sys
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import Any

import polars as pl
import pyarrow as pa

from conveyor_sdk import Busy, Context, Record, Reject, run, sink, source, transform
from conveyor_sdk.databases import SqliteDatabase

DIRECTORY = Path(os.environ["TABLES_DIRECTORY"])
ROWS, TABLE_ROWS = int(os.environ["TABLES_ROWS"]), 400
BAD_OFFSET = 777
output = SqliteDatabase(DIRECTORY / "output.sqlite")


def row(offset: int) -> dict[str, Any]:
    return {"partition": "0", "offset": offset, "origin": f"airport-{offset % 50}"}


@source(bounded=True, stable_offsets=True, key="origin")
async def tables(resume: int | None) -> AsyncGenerator[tuple[pa.Table, int], None]:
    for first in range(resume or 0, ROWS, TABLE_ROWS):
        offsets = range(first, min(first + TABLE_ROWS, ROWS))
        yield pa.Table.from_pylist([row(offset) for offset in offsets]), first


@source(bounded=True, stable_offsets=True)
async def records(resume: int | None) -> AsyncGenerator[tuple[Record[dict], int], None]:
    for offset in range(resume or 0, ROWS, 10):
        yield Record(row(offset), key=row(offset)["origin"]), offset


def check(offsets: list[int], ctx: Context) -> None:
    """Fail as the stage's config says, until the fault is fixed."""
    fault = ctx.config.get("fault")
    is_bad = fault == "all" or (fault and BAD_OFFSET in offsets)
    if is_bad and not (DIRECTORY / "fixed").exists():
        if fault == "crash":
            os._exit(1)
        raise (ValueError if fault == "raise" else Reject)(f"offset {BAD_OFFSET} is not welcome")


@transform
def frames(rows: pl.DataFrame, ctx: Context) -> pl.DataFrame:
    """Filters every tenth row, and marks the others with this process."""
    check(rows["offset"].to_list(), ctx)
    return rows.filter(pl.col("offset") % 10 != 9).with_columns(process=pl.lit(os.getpid()))


@transform
def values(value: dict) -> dict | None:
    return None if value["offset"] % 10 == 9 else {**value, "process": os.getpid()}


@sink(destination=output)
def table_sink(table: pa.Table, db: Any, ctx: Context) -> None:
    check(table["offset"].to_pylist(), ctx)
    db.write(table.select(["offset", "origin", "process"]), ctx.config["table"])


@sink(database=output)
def record_sink(rows: list[dict], db: sqlite3.Connection, ctx: Context) -> None:
    db.executemany(f"INSERT INTO {ctx.config['table']} VALUES (:offset, :origin, :process)", rows)


@sink
def gate(table: pa.Table) -> None:
    """Keeps the source from committing its position until the gate is opened."""
    if not (DIRECTORY / "opened").exists():
        raise Busy("the gate is closed", after=0.2)


run(*[globals()[name] for name in sys.argv[1:]])
