"""Garbage collector tuning for routers and sidecars.

With Python's default thresholds (700, 10, 10), a router that has 10,000 sidecars and a million
objects spends a third of its time in the collector. With higher thresholds, an idle process
collects only after hours, while closed connections and finished gRPC calls pile up in reference
cycles. So the process also collects on a timer, and runs full collections less often if they are
slow.
"""

from __future__ import annotations

import asyncio
import gc
import time

COLLECT_AFTER = (50_000, 10, 20)
"""The thresholds for `gc.set_threshold`."""
EACH_S = 60.0
LONGEST_S = 0.02
"""The CPU time above which a full collection counts as slow. It blocks the whole process."""
YOUNG_COLLECTIONS = 60
"""The number of young-generation collections that follow a slow full collection."""


def tune_garbage_collector() -> None:
    """Configure the garbage collector for a large process.

    Objects that already exist, such as modules and classes, are frozen and excluded from
    collections.
    """
    gc.freeze()
    gc.set_threshold(*COLLECT_AFTER)


async def collect_periodically(each_s: float = EACH_S, longest_s: float = LONGEST_S) -> None:
    """Collect garbage periodically on the event loop's thread, until cancelled.

    Args:
        each_s: The interval between collections.
        longest_s: If a full collection takes longer, the next collections cover only young objects.
    """
    while True:
        await asyncio.sleep(each_s)
        # CPU time, so that a busy host does not look like a large heap.
        began_s = time.thread_time()
        gc.collect()
        if time.thread_time() - began_s > longest_s:
            for _ in range(YOUNG_COLLECTIONS):
                await asyncio.sleep(each_s)
                gc.collect(1)
