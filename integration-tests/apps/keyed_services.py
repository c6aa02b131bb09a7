"""A keyed stream, a transform that can be broken, and a sink that logs the order of its writes."""

import asyncio
import os
from collections.abc import AsyncGenerator
from pathlib import Path

from conveyor_sdk import Context, Record, run, sink, source, transform

DIRECTORY = Path(os.environ["DIRECTORY"])
NAME = os.environ["SERVICE"]
POISON = (7, 8, 9, 10, 11, 12)


@source(partitions=["0", "1"], bounded=True, stable_offsets=True)
async def numbers(partition: str, resume: int | None) -> AsyncGenerator[tuple[Record, int], None]:
    number = resume or 0
    while not (DIRECTORY / "enough").exists():
        await asyncio.sleep(0.01)
        yield (
            Record({"partition": partition, "n": number}, key=f"{partition}-{number % 10}"),
            number,
        )
        number += 1


@transform
def scored(event: dict, ctx: Context) -> dict:
    if ctx.pipeline.endswith("poisoned"):
        if event["partition"] == "0" and event["n"] in POISON:
            raise ValueError("poison")
    elif (DIRECTORY / f"{NAME}-is-broken").exists():
        raise KeyError("API_KEY")
    return {**event, "by": NAME}


@sink
def out(rows: list[dict], ctx: Context) -> None:
    with (DIRECTORY / ctx.pipeline.rpartition("/")[2]).open("a") as file:
        file.writelines(f"{row['partition']} {row['n']} {row['by']}\n" for row in rows)


run(*([numbers, out] if NAME == "ends" else [scored]))
