"""When routers and sidecars look for garbage: by what is new, and by the clock.

Python counts new objects, and by its own numbers (700, 10, 10) a router with 10,000 sidecars, which
holds a million objects, spends a third of its time on looking at them again. With larger numbers a
process that has little to do looks only after hours. Meanwhile each connection that was closed and
each call that gRPC has answered stays in memory: they refer to themselves. So it looks by the
clock, too, and more seldom where that is not quick.
"""

from __future__ import annotations

import asyncio
import gc
import time

COLLECT_AFTER = (50_000, 10, 20)
"""Objects that are new before garbage is looked for, and how much rarer older ones are."""
EACH_S = 60.0
LONGEST_S = 0.02
"""Of processor time. What takes longer is done seldom: everything else stands still meanwhile."""
SHORT_LOOKS = 60
"""So many looks are at new objects only, after one at all of them that has taken longer."""


def collect_garbage_seldom() -> None:
    """Have garbage looked for as a large process needs it.

    What is in memory by now (modules, classes) stays, and is left out of garbage collections, which
    stop everything else in the process.
    """
    gc.freeze()
    gc.set_threshold(*COLLECT_AFTER)


async def collect_by_the_clock(each_s: float = EACH_S, longest_s: float = LONGEST_S) -> None:
    """Look for garbage until this is cancelled, on the thread of the event loop.

    Args:
        each_s: Seconds between two looks.
        longest_s: When a look at all objects has taken longer, the next ones are at new ones only.
    """
    while True:
        await asyncio.sleep(each_s)
        began_s = time.thread_time()  # to wait for a processor makes no process larger
        gc.collect()
        if time.thread_time() - began_s > longest_s:
            for _ in range(SHORT_LOOKS):
                await asyncio.sleep(each_s)
                gc.collect(1)
