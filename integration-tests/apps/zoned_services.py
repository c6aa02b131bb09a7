"""A keyed source and a sink that log which instance handled each record."""

import asyncio
import os
from collections.abc import AsyncGenerator
from pathlib import Path

from conveyor_sdk import Context, Record, run, sink, source

DIRECTORY = Path(os.environ["DIRECTORY"])
NAME = os.environ["SERVICE"]
LABELS = {"weight": os.environ["LABEL"]} if "LABEL" in os.environ else {}


@source(bounded=True, stable_offsets=True)
async def numbers(resume: int | None) -> AsyncGenerator[tuple[Record, int], None]:
    number = resume or 0
    while not (DIRECTORY / "enough").exists():
        await asyncio.sleep(0.02)
        yield Record({"value": number}, key=str(number % 100)), number
        number += 1


@source(partitions=[f"{region}-{n}" for region in ("eu", "us") for n in range(4)], bounded=True)
async def regions(partition: str, resume: int | None) -> AsyncGenerator[tuple[dict, int], None]:
    if resume is None:
        yield {"value": f"{partition[:2]}@{NAME}"}, 1


@sink(labels=LABELS)
def out(rows: list[dict], ctx: Context) -> None:
    with (DIRECTORY / ctx.pipeline.rpartition("/")[2]).open("a") as file:
        file.write("".join(f"{row['value']} {NAME}\n" for row in rows))


run(*([numbers] if NAME == "feed" else [regions, out]))
