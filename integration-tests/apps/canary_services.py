"""A keyed stream, a transform whose version 2 misbehaves as its pipeline is named, and a sink."""

import asyncio
import os
import sqlite3
from collections.abc import AsyncGenerator
from pathlib import Path

from conveyor_sdk import Busy, Context, Record, Reject, run, sink, source, transform
from conveyor_sdk.destinations import SqliteDatabase

DIRECTORY = Path(os.environ["DIRECTORY"])
VERSION = os.environ.get("CONVEYOR_SERVICE_VERSION", "")
INVALID = 40
"""The number of the record that every version rejects."""


@source(bounded=True, stable_offsets=True)
async def numbers(resume: int | None) -> AsyncGenerator[tuple[Record, int], None]:
    number = resume or 0
    while number <= INVALID or not (DIRECTORY / "enough").exists():
        await asyncio.sleep(0.04)
        yield Record({"n": number}, key=str(number % 20)), number
        number += 1


@transform
async def scored(event: dict, ctx: Context) -> dict:
    pipeline = ctx.pipeline.rpartition("/")[2]
    fault = pipeline if VERSION == "2" else ""
    if event["n"] == INVALID or (fault == "rejects" and event["n"] % 3):
        raise Reject("unknown currency")
    if fault == "raises":
        raise KeyError("API_KEY")
    if fault == "slow":
        await asyncio.sleep(1)
    if fault == "hangs":
        await asyncio.Event().wait()
    if fault == "busy":
        raise Busy("cannot connect")
    if fault == "crashes":
        os._exit(1)
    return {**event, "pipeline": pipeline, "version": VERSION}


@sink(destination=SqliteDatabase(DIRECTORY / "out.sqlite"))
def out(rows: list[dict], db: sqlite3.Connection) -> None:
    db.executemany("INSERT INTO written VALUES (:pipeline, :n, :version)", rows)
    if VERSION == "2":
        raise KeyError("DSN")


run(*([scored, out] if VERSION else [numbers, scored, out]))
