"""A source of parcels, a transform that crashes on one, and a sink that rejects some.

Both failures stop once the file that `FIXED` names exists.
"""

import os
import signal
from collections.abc import AsyncGenerator
from pathlib import Path

from conveyor_sdk import Partial, Record, Reject, run, sink, source, transform

COUNT = 60
DEADLY = 23
REFUSED = frozenset({5, 31, 47})
OUTPUT = Path(os.environ["SHELF_OUTPUT"])
FIXED = Path(os.environ["FIXED"])


@source(bounded=True)
async def parcels(resume: int | None) -> AsyncGenerator[tuple[Record, int], None]:
    for number in range(resume or 0, COUNT):
        yield Record(number, headers={"size": "large" if number % 2 else "small"}), number + 1


@transform
def stamp(number: int) -> int:
    if number == DEADLY and not FIXED.exists():
        os.kill(os.getpid(), signal.SIGKILL)
    return number


@sink
def shelf(numbers: list[int]) -> None:
    """Reject the bad parcels individually, and write a line for each other parcel."""
    misfits = {place: n for place, n in enumerate(numbers) if n in REFUSED and not FIXED.exists()}
    with OUTPUT.open("a") as file:
        file.writelines(f"{n}\n" for place, n in enumerate(numbers) if place not in misfits)
    if misfits:
        raise Partial({place: Reject(f"no shelf for parcel {n}") for place, n in misfits.items()})


run({"parcels": parcels, "stamp": stamp, "shelf": shelf}[os.environ["SERVICE"]])
