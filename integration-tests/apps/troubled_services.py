"""Sources of three speeds, and stages that hang, reject everything or work."""

import asyncio
from collections.abc import AsyncGenerator

from conveyor_sdk import Record, Reject, run, sink, source, transform


async def numbers(resume: int | None, pause_s: float) -> AsyncGenerator[tuple[Record, int], None]:
    number = resume or 0
    while True:
        number += 1
        yield Record({"number": number}, key=f"=1+{number}"), number
        await asyncio.sleep(pause_s)


@source
async def flood(resume: int | None) -> AsyncGenerator[tuple[Record, int], None]:
    async for item in numbers(resume, 0):
        yield item


@source
async def clicks(resume: int | None) -> AsyncGenerator[tuple[Record, int], None]:
    async for item in numbers(resume, 0.2):
        yield item


@source
async def trickle(resume: int | None) -> AsyncGenerator[tuple[Record, int], None]:
    async for item in numbers(resume, 4):
        yield item


@transform
def rejecting(value: dict) -> dict:
    raise Reject("@country is missing")


@sink
async def hanging(batch: list[dict]) -> None:
    await asyncio.Event().wait()


@sink
def working(batch: list[dict]) -> None:
    """Accept every record."""


run()
