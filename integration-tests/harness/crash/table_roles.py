"""The services of the cases that carry Arrow tables.

The source cuts its rows at random, so no replay yields the same tables. The transform is stateless
and aggregates each table into one row. The sink deduplicates those rows, so a record is written
once only if every replay is cut again exactly as before.
"""

from __future__ import annotations

import asyncio
import functools
import sqlite3
from collections.abc import AsyncGenerator
from pathlib import Path
from random import SystemRandom

import pyarrow as pa

from conveyor_sdk import run, sink, source, transform
from conveyor_sdk.destinations import SqliteDatabase
from harness.crash.account import (
    PARTITIONS,
    SourceFile,
    make_record,
    stamped,
    with_own_rank,
    write_rows,
)
from harness.crash.failpoints import HALF, Failpoint
from harness.crash.roles import SEEN, STEP, watched

KEYS = 5


def run_cut_source(name: str, folder: Path, count: int, pause: float, failpoint: Failpoint) -> None:
    """Run a source of `count` rows per partition, in tables of random sizes."""
    file, chance = SourceFile(folder), SystemRandom()

    async def tables(
        partition: str, resume: int | None
    ) -> AsyncGenerator[tuple[pa.Table, int], None]:
        first = resume or 0
        while first < count:
            size = 1 if chance.random() < 0.1 else chance.randint(2, 2 * STEP)
            end = min(count, first + size)
            while end == count and not failpoint.mark.with_name(SEEN).exists():
                await asyncio.sleep(pause)
            file.note(partition, end)
            if first < count // 2 <= end:
                failpoint.mark.with_name(HALF).touch()
            records = [make_record(partition, number) for number in range(first, end)]
            keys = [number % KEYS for number in range(first, end)]
            failpoint.reach("emit", "before")
            yield pa.table({"key": keys, "record": records}), first
            failpoint.reach("emit", "after")
            await asyncio.sleep(pause)
            first = end

    declare = source(name=name, partitions=PARTITIONS, bounded=True, stable_offsets=True, key="key")
    run(declare(tables))


def run_packing_transform(name: str, failpoint: Failpoint) -> None:
    """Run a stateless transform that aggregates a table into one row with a list."""

    def pack(table: pa.Table) -> pa.Table:
        failpoint.reach("count", "before")
        packed = pa.table({"key": table["key"][:1], "records": [table["record"].to_pylist()]})
        failpoint.reach("count", "after")
        return packed

    run(transform(name=name)(pack))


def run_unpacking_sink(name: str, path: Path, failpoint: Failpoint) -> None:
    """Run an exactly-once sink that writes the records of those lists to a shared SQLite table."""

    def write(table: pa.Table, db: sqlite3.Connection) -> None:
        failpoint.reach("write", "before")
        records = [record for packed in table["records"].to_pylist() for record in packed]
        write_rows(stamped([with_own_rank(record) for record in records]), db)
        failpoint.reach("write", "after")

    database = watched(SqliteDatabase(path), functools.partial(failpoint.reach, "seal"))
    run(sink(name=name, destination=database)(write))
