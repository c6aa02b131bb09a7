"""A deterministic source of synthetic sales. Every fourth has a quantity of zero."""

import asyncio
import itertools

from conveyor_sdk import run, source

PRODUCTS = ("tea", "cup", "pot")


@source(stable_offsets=True)
async def sales(resume: int | None):
    for offset in itertools.count(resume or 0):
        yield {"product": PRODUCTS[offset % 3], "quantity": offset % 4, "price": offset}, offset
        await asyncio.sleep(0.002)


run()
