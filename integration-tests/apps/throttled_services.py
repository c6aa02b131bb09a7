"""A source, a transform and a sink that rejects nine records until the file `FIXED` exists."""

import asyncio
import os
from collections.abc import AsyncGenerator
from pathlib import Path

from conveyor_sdk import Reject, run, sink, source, transform

OUTPUT = Path(os.environ["OUTPUT"])
FIXED = Path(os.environ["FIXED"])


@source(bounded=True)
async def numbers(resume: int | None) -> AsyncGenerator[tuple[int, int], None]:
    for number in range(resume or 0, 200):
        await asyncio.sleep(0.005)
        yield number, number + 1


@transform
def passed(number: int) -> int:
    return number


@sink
def stored(number: int) -> None:
    if number % 20 == 7 and number > 20 and not FIXED.exists():
        raise Reject("not yet")
    with OUTPUT.open("a") as file:
        file.write(f"{number}\n")


run({"numbers": numbers, "passed": passed, "stored": stored}[os.environ["SERVICE"]])
