"""The source, transform and sink as SDK services: `python sdk_services.py KIND PORT`.

Python code handles every record as a value.
"""

from __future__ import annotations

import asyncio
import sys

from frames import HEAD_BYTES, STAMP_BYTES, AllArrivals, stamp

from conveyor_sdk import run, sink, source, transform

ARRIVALS = AllArrivals()


@source(name="sdk-source", bounded=True, stable_offsets=True)
async def emitted(resume, ctx):
    padding = bytes(int(ctx.config["record_bytes"]) - HEAD_BYTES - STAMP_BYTES)
    interval_s = float(ctx.config["interval_ms"]) / 1000
    for number in range(resume or 0, int(ctx.config["count"])):
        yield stamp() + padding, number
        if interval_s:
            await asyncio.sleep(interval_s)


@transform(name="sdk-transform", concurrency=16)
async def passed(values: list[bytes]):
    return values


@sink(name="sdk-sink", concurrency=16)
async def counted(values: list[bytes], ctx):
    ARRIVALS.of(ctx.config).note(len(values), values[0])


if __name__ == "__main__":
    chosen = {"source": emitted, "transform": passed, "sink": counted}[sys.argv[1]]
    run(chosen, port=int(sys.argv[2]))
