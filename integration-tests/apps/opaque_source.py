"""Numbered records in four partitions without stable offsets, until a stop file exists.

Downstream stages therefore cannot recognize a record that is read again.
"""

import asyncio
import os
from collections.abc import AsyncGenerator
from pathlib import Path

from conveyor_sdk import run, source

ENOUGH = Path(os.environ["OPAQUE_ENOUGH"])
PAUSE_S = 0.05
STEP = 20


@source(partitions=["a", "b", "c", "d"], bounded=True)
async def opaque(
    partition: str, resume: int | None
) -> AsyncGenerator[tuple[dict[str, object], int], None]:
    offset = 0 if resume is None else resume + 1
    while not ENOUGH.exists():
        for _ in range(STEP):
            yield {"partition": partition, "offset": offset}, offset
            offset += 1
        await asyncio.sleep(PAUSE_S)


run()
