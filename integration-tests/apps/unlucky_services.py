"""Sources with invalid values, and services whose connections break during a call."""

import asyncio
import os
from collections.abc import AsyncGenerator
from datetime import UTC, datetime
from pathlib import Path

from conveyor_sdk import Context, Record, run, sink, source, transform

COUNT = 10
OUTPUT = Path(os.environ["OUTPUT_DIRECTORY"])
READINGS = [{"t": 1.5}, {"t": float("nan")}, {"t": 2.5}]
lost: set[str] = set()


async def lose_connection(name: str) -> None:
    """Cancel the awaiting task once per name, as client libraries do on a lost connection."""
    if name not in lost:
        lost.add(name)
        answer = asyncio.get_running_loop().create_future()
        answer.cancel()
        await answer


@source(bounded=True)
async def readings(resume: int | None) -> AsyncGenerator[tuple[object, int], None]:
    for number in range(resume or 0, len(READINGS)):
        yield READINGS[number], number + 1


@source(bounded=True)
async def dated(resume: int | None) -> AsyncGenerator[tuple[object, int], None]:
    for number in range(resume or 0, 3):
        zone = None if number == 1 else UTC
        yield Record(number, key="US", event_time=datetime(2024, 5, 1, tzinfo=zone)), number + 1


@source(bounded=True)
async def rows(resume: int | None) -> AsyncGenerator[tuple[int, int], None]:
    for number in range(resume or 0, COUNT):
        if number == 5:
            await lose_connection("source")
        yield number, number + 1


@transform
async def looked_up(value: int) -> int:
    if value == 3:
        await lose_connection("transform")
    return value


@sink
async def shown(value: object, ctx: Context) -> None:
    if value == 7:
        await lose_connection("sink")
    with (OUTPUT / ctx.pipeline.rpartition("/")[2]).open("a") as file:
        file.write(f"{value}\n")


run()
