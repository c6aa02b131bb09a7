"""The job `hourly` with a handler for each record, as `docs/state.md` teaches it."""

import json
import os
from collections.abc import AsyncIterator, Iterator
from datetime import datetime
from pathlib import Path

from conveyor_sdk import Record, run, sink, source, transform
from conveyor_sdk.destinations import Objects, ObjectStoreDestination
from conveyor_sdk.state import State, tumbling

INPUT = Path(os.environ["JOB_INPUT"])
output = ObjectStoreDestination(os.environ["JOB_OUTPUT"])


@source(bounded=True, stable_offsets=True)
async def flights(resume: int | None) -> AsyncIterator[tuple[Record[dict], int]]:
    with (INPUT / "flights.jsonl").open() as lines:
        for number, line in enumerate(lines):
            if number >= (resume or 0):
                flight = json.loads(line)
                time = datetime.fromisoformat(flight["time_hour"])
                yield Record(flight, key=flight["origin"], event_time=time), number


@transform
def per_hour(flight: Record[dict], state: State) -> Iterator[dict]:
    delay = flight.value["dep_delay"]
    if delay is not None:
        hour = state.window(tumbling("1h"), key=flight.key, of=tuple[int, int, int])
        count, minutes, worst = hour.value or (0, 0, delay)
        hour.value = (count + 1, minutes + delay, max(worst, delay))
    yield from closed_hours(state)


@per_hour.at_end
def closed_hours(state: State) -> Iterator[dict]:
    for hour in state.windows(tumbling("1h"), of=tuple[int, int, int]).closed():
        count, minutes, worst = hour.value
        yield {
            "origin": hour.key,
            "window_start": hour.start,
            "flights": count,
            "minutes": minutes,
            "worst": worst,
        }


@sink(destination=output)
def hours(rows: list[dict], db: Objects) -> None:
    for row in rows:
        db.write(row, "hours.jsonl")


if __name__ == "__main__":
    run()
