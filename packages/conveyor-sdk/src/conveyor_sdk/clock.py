"""A source that emits tick records at a regular interval."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator
from datetime import timedelta

from conveyor_sdk.carrier.end_of_input import TICK as TICK  # noqa: PLC0414 - part of this module's API
from conveyor_sdk.handlers.sources import Source, source
from conveyor_sdk.record import Record
from conveyor_sdk.state.window_kinds import microseconds, time_of


def clock(every: str | timedelta = "10s", *, name: str = "clock") -> Source:
    """Declare a source that emits a tick record at a regular interval.

    Windows close only when a later record arrives, so the last windows of an idle source would stay
    open. A clock in the same pipeline supplies that record and advances event time.

    ```python
    ticks = clock("10s")


    @per_hour.at_tick
    def totals(state: State) -> Iterator[dict]: ...
    ```

    A tick is an ordinary record whose offset is its time, so a stateful transform processes it
    exactly once. Ticks that fall due while the clock is not running are skipped.

    Args:
        every: The interval between ticks, such as `"10s"`. At least one millisecond.
        name: The service name that manifests refer to.

    Raises:
        ValueError: `every` is not a duration, or is too short.
    """
    between_us = microseconds(every)
    if between_us < 1000:
        raise ValueError(f"clock interval {every} is too short; the minimum is 1ms")

    @source(name=name, stable_offsets=True)
    async def ticks(resume: int | None) -> AsyncGenerator[tuple[Record[object], int], None]:
        following_us = (resume or 0) * 1000  # Offsets are milliseconds, for any interval.
        while True:
            now_us = time.time_ns() // 1000
            tick_us = now_us - now_us % between_us
            if tick_us < following_us:
                due_us = -(-following_us // between_us) * between_us
                await asyncio.sleep((due_us - now_us) / 1_000_000)
                continue
            moment = time_of(tick_us)
            yield Record(moment, type=TICK, event_time=moment), tick_us // 1000
            following_us = tick_us + 1

    ticks.tick_us = between_us
    return ticks
