"""Ten processes increment a sequence of numbered objects while they crash and freeze.

No number may be counted twice, even by a process that was frozen while objects were deleted.
"""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress

from conveyor_control.errors import StoreError
from conveyor_control.store.memory import MemoryStore
from conveyor_control.store.numbered import NumberedObjects
from conveyor_control.testing.simulated_host import SimulatedHost, settle
from conveyor_control.testing.simulated_time import LoopClock
from conveyor_raft.testing.violated import Violated


async def run(chance: random.Random) -> int:
    """Return how far they have counted."""
    store = MemoryStore()
    counted: list[int] = []
    hosts = [SimulatedHost(store, chance, delay=0.2, failures=0.05) for _ in range(10)]
    tasks = [host.spawn(_count(host, name, chance, counted)) for name, host in enumerate(hosts)]
    for host in hosts * 2:
        await asyncio.sleep(chance.random() * 2)
        host.freeze()
        await asyncio.sleep(chance.random() * 30)
        chance.choice([host.thaw, host.thaw, host.kill])()
    for host in hosts:
        host.thaw()
    await settle(tasks)
    return len(counted)


async def _count(host: SimulatedHost, name: int, chance: random.Random, counted: list[int]) -> None:
    row = NumberedObjects(host, "count", clock=LoopClock(), keep_seconds=12, write_seconds=5)
    for turn in range(80):
        with suppress(StoreError):
            newest = await row.newest()
            number, value = (newest.number, int(newest.body.split()[0])) if newest else (0, 0)
            if await row.append(number, b"%d %d.%d" % (value + 1, name, turn)) is None:
                if value + 1 in counted:
                    raise Violated("no number is counted twice", str(value + 1))
                counted.append(value + 1)
            await row.prune()
        await asyncio.sleep(chance.random())
