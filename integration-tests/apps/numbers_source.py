"""A bounded source of numbered records in two partitions, at a steady rate.

One optional file holds the oldest retained offset. While another exists, the last tenth is held
back.
"""

import asyncio
import os
from collections.abc import AsyncGenerator
from pathlib import Path

from conveyor_sdk import Reject, run, source

COUNT = int(os.environ.get("NUMBERS_COUNT", "1000"))
PER_SECOND = int(os.environ.get("NUMBERS_PER_SECOND", "0"))
OLDEST = Path(os.environ.get("NUMBERS_OLDEST", "/nonexistent"))
HELD_BACK = Path(os.environ.get("NUMBERS_HELD_BACK", "/nonexistent"))
STEP = 20


@source(partitions=["a", "b"], bounded=True, stable_offsets=True)
async def numbers(
    partition: str, resume: int | None
) -> AsyncGenerator[tuple[dict[str, object], int], None]:
    oldest = int(OLDEST.read_text()) if OLDEST.exists() else 0
    if resume is not None and resume < oldest:
        raise Reject(f"offset {resume} is gone; the oldest is {oldest}")
    for offset in range(resume or oldest, COUNT):
        while offset >= COUNT * 9 // 10 and HELD_BACK.exists():
            await asyncio.sleep(0.01)
        yield {"partition": partition, "offset": offset}, offset
        if PER_SECOND and offset % STEP == 0:
            await asyncio.sleep(2 * STEP / PER_SECOND)


run()
