"""A source of records with private text, and a sink whose rejections quote its config."""

import asyncio
import os
from collections.abc import AsyncGenerator

from conveyor_sdk import Context, Record, Reject, run, sink, source

PRIVATE = os.environ["PRIVATE"]


@source
async def visits(resume: int | None, ctx: Context) -> AsyncGenerator[tuple[Record[str], int], None]:
    assert ctx.config["key"] == os.environ["KEY"]
    number = resume or 0
    while True:
        yield Record(f"{PRIVATE} {number}", key=str(number)), number + 1
        number += 1
        await asyncio.sleep(0.02)


@sink
def ledger(visit: str, ctx: Context) -> None:
    if int(visit.rpartition(" ")[2]) % 10 == 3:
        raise Reject(f"no connection with {ctx.config['url']}")


run()
