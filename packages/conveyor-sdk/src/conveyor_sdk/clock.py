"""A source of ticks: records that come with the time alone, whatever else comes.

What for: windows close with the next record, so the last ones of a source that falls silent would
stay open. A clock beside it brings that record, and moves event time on.

    ticks = clock("10s")


    @per_hour.at_tick
    def totals(state: State) -> Iterator[dict]: ...

A tick is a record like any other: its offset names its moment, and what a transform makes of it
comes once. Those of a time in which nobody ran are left out.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator
from datetime import timedelta

from conveyor_sdk.handlers.sources import Source, source
from conveyor_sdk.record import Record
from conveyor_sdk.state.window_kinds import microseconds, time_of

TICK = "conveyor.tick"
"""The type of such a record. Its value is the moment."""


def clock(every: str | timedelta = "10s", *, name: str = "clock") -> Source:
    """Declare a source that ticks at regular moments.

    Args:
        every: The time between two ticks, such as `"10s"`.
        name: What manifests refer to.

    Raises:
        ValueError: `every` is no duration.
    """
    between_us = microseconds(every)
    if between_us < 1000:
        raise ValueError(f"{every}: a clock ticks each millisecond at most")

    @source(name=name, stable_offsets=True)
    async def ticks(resume: int | None) -> AsyncGenerator[tuple[Record[object], int], None]:
        following_us = (resume or 0) * 1000  # offsets are milliseconds, whatever the interval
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

    return ticks
