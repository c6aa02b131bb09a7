"""A source of bursts, and each kind of stage that waits for the watermark."""

import asyncio
from collections.abc import AsyncGenerator, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pyarrow as pa

from conveyor_sdk import sink, source, transform
from conveyor_sdk.state import State, tumbling
from conveyor_sdk.tables import aggregate, count, sql

START = datetime(2026, 1, 1, tzinfo=UTC)
ROWS = 62


@source(stable_offsets=True, event_time="seen")
async def sales(resume: int | None) -> AsyncGenerator[tuple[pa.Table, int], None]:
    """Yield a row per minute until just after hour N, when the file `send-N` exists."""
    for number in range((resume or 0) // ROWS, 2):
        while not Path(__file__).with_name(f"send-{number}").exists():
            await asyncio.sleep(0.05)
        ids = range(number * ROWS, (number + 1) * ROWS)
        yield pa.table({"id": ids, "seen": [START + timedelta(minutes=n) for n in ids]}), ids[0]
    await asyncio.Event().wait()


minutes = aggregate("minutes", window=tumbling("1m"), n=count())
hours = sql(
    "hours",
    """SELECT 'hours' AS stage, time_bucket(INTERVAL '1 hour', window_start) AS slot, sum(n) AS n
    FROM input GROUP BY ALL""",
)
paid = sql("paid", "SELECT * FROM input WHERE id % 60 <> 30")
unpaid = sql(
    "unpaid",
    """SELECT 'unpaid' AS stage, s.id AS n FROM sales s ANTI JOIN paid p
    ON p.id = s.id AND p.seen BETWEEN s.seen AND s.seen + INTERVAL '5 minutes'""",
)


@transform
def records(sale: dict[str, object], state: State) -> Iterator[dict[str, object]]:
    hour = state.window(tumbling("1h"), key="all", of=int)
    hour.value = (hour.value or 0) + 1
    yield from closed_hours(state)


@records.at_flush
def closed_hours(state: State) -> Iterator[dict[str, object]]:
    for hour in state.windows(tumbling("1h"), of=int).closed():
        yield {"stage": "records", "n": hour.value}


@sink
def printed(row: dict[str, object]) -> None:
    print(f"result: {row['stage']} {row['n']}", flush=True)
