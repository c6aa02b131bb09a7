"""Two stateful transforms: sum delays by airport and hour, then join the weather.

A flight belongs to the hour of its scheduled departure. A flight that arrived after its window had
closed would become a dead letter, so the manifest allows enough disorder for the whole file.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

import store

from conveyor_sdk import Record, run, transform
from conveyor_sdk.state import Join, Pair, State, tumbling

NO_REPORT = {"temp": None, "wind_speed": None, "visib": None}

Row = dict[str, Any]

database = store.database()


class Delays(NamedTuple):
    """The departures of one airport in one hour."""

    flights: int
    minutes: int
    worst: int


@transform(database=database)
def per_hour(flight: Row, state: State) -> Iterator[Record[Row]]:
    """Add a flight to the window of its airport and hour."""
    hour, delay = state.window(tumbling("1h"), key=flight["origin"], of=Delays), flight["dep_delay"]
    flights, minutes, worst = hour.value or (0, 0, delay)
    hour.value = Delays(flights + 1, minutes + delay, max(worst, delay))
    yield from closed_hours(state)


@per_hour.at_end
def closed_hours(state: State) -> Iterator[Record[Row]]:
    """Emit the hours that the watermark has passed."""
    for hour in state.windows(tumbling("1h"), of=Delays).closed():
        delays = hour.value._asdict()
        yield Record(delays, key=hour.key, type="delays", event_time=hour.start)


def same_hour(state: State) -> Join:
    """Return the join of hourly delays and weather reports.

    An hour is dated by its start but emitted at its end, so it needs an hour of lateness.
    """
    return state.join("delays", "weather", within="0s", outer="left", lateness="1h")


@transform(database=database)
def add_weather(record: Record[Row], state: State) -> Iterator[Row]:
    """Emit an hour once both its delays and its weather report have arrived."""
    yield from map(row_of, same_hour(state).add(record))
    yield from without_weather(state)


@add_weather.at_end
def without_weather(state: State) -> Iterator[Row]:
    """Emit the hours that have no weather report."""
    yield from map(row_of, same_hour(state).unmatched())


def row_of(pair: Pair) -> Row:
    """Convert a joined pair to a table row."""
    hour = f"{pair.left_time:%Y-%m-%dT%H:%M:%SZ}"
    return {"origin": pair.key, "time_hour": hour, **pair.left, **(pair.right or NO_REPORT)}


if __name__ == "__main__":
    run()
