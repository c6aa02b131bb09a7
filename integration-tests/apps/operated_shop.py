"""The services for docs/operations-api.md: an endless source, a stateful transform and a sink."""

import asyncio
import itertools
import os
from pathlib import Path

from conveyor_sdk import Reject, run, sink, source, transform
from conveyor_sdk.databases import SqliteDatabase
from conveyor_sdk.state import State

HERE = Path(os.environ["SHOP_DIRECTORY"])


@source(stable_offsets=True)
async def orders(resume):
    for offset in itertools.count(resume or 0):
        yield {"order": offset, "email": "buyer@example.org"}, offset
        await asyncio.sleep(0.02)


@transform(database=SqliteDatabase(HERE / "counts.sqlite"))
def counted(order: dict, state: State) -> dict:
    counts = state.values("counts")
    counts["orders"] = counts.get("orders", 0) + 1
    return order


@sink
def sales(order: dict) -> None:
    # The first order is rejected once, so that there is a dead letter to redrive.
    if not (HERE / "rejected").exists():
        (HERE / "rejected").touch()
        raise Reject("the price list is missing")


@sink
def archive(order: dict) -> None:
    pass


@sink
def broken(order: dict) -> None:
    raise Reject("this version is broken")


run()
