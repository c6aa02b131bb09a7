"""A source whose tables differ after the upgrade, and a sink that holds positions back."""

from collections.abc import AsyncIterator
from pathlib import Path

import pyarrow as pa

from conveyor_sdk import Busy, sink, source, transform

NUMBERS = 100
HOLD = Path(__file__).with_name("hold")


@source(bounded=True, stable_offsets=True)
async def numbers(resume: int | None) -> AsyncIterator[tuple[pa.Table, int]]:
    size = 25 if HOLD.exists() else 7
    for first in range(resume or 0, NUMBERS, size):
        yield pa.table({"number": range(first, min(NUMBERS, first + size))}), first


@transform
def sums(table: pa.Table) -> pa.Table:
    return pa.table({"numbers": [len(table)], "total": [sum(table["number"].to_pylist())]})


@sink
def held(table: pa.Table) -> None:
    if HOLD.exists():
        raise Busy("held until the upgrade", after=0.2)
