"""Emit numbered records in two partitions at a steady rate, until a stop file exists.

While a file `slow` exists next to the stop file, each partition emits only ten records a second.
"""

import asyncio
import os
from collections.abc import AsyncGenerator
from pathlib import Path

from conveyor_sdk import run, source

ENOUGH = Path(os.environ["ENDLESS_ENOUGH"])
PAUSE_S = float(os.environ.get("ENDLESS_PAUSE_S", "0.05"))
STEP = 20


@source(partitions=["a", "b"], bounded=True, stable_offsets=True)
async def endless(
    partition: str, resume: int | None
) -> AsyncGenerator[tuple[dict[str, object], int], None]:
    offset = resume or 0
    while not ENOUGH.exists():
        for _ in range(STEP):
            yield {"partition": partition, "offset": offset}, offset
            offset += 1
        await asyncio.sleep(STEP / 10 if ENOUGH.with_name("slow").exists() else PAUSE_S)
    ENOUGH.with_name(f"{ENOUGH.name}-{partition}").write_text(str(offset))


run()
