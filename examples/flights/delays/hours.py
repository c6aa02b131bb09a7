"""Two transforms with a state: delays are added up by airport and hour, and joined with weather.

A flight belongs to the hour in which it was due. One that came after its hour has closed would be a
dead letter; the manifest waits long enough for all of them.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

import store

from conveyor_sdk import Record, run, transform
from conveyor_sdk.state import Join, Pair, State, tumbling

NO_REPORT = {"temp": None, "wind_speed": None, "visib": None}

Row = dict[str, Any]

remembered = store.database()


class Delays(NamedTuple):
    """The departures of one airport in one hour."""

    flights: int
    minutes: int
    worst: int


@transform(database=remembered)
def per_hour(flight: Row, state: State) -> Iterator[Record[Row]]:
    """Count a flight in the hour of its airport."""
    hour, delay = state.window(tumbling("1h"), key=flight["origin"], of=Delays), flight["dep_delay"]
    flights, minutes, worst = hour.value or (0, 0, delay)
    hour.value = Delays(flights + 1, minutes + delay, max(worst, delay))
    yield from closed_hours(state)


@per_hour.at_end
def closed_hours(state: State) -> Iterator[Record[Row]]:
    """Give out the hours to which no flight can come any more."""
    for hour in state.windows(tumbling("1h"), of=Delays).closed():
        delays = hour.value._asdict()
        yield Record(delays, key=hour.key, type="delays", event_time=hour.start)


def same_hour(state: State) -> Join:
    """Return the join. An hour has the time of its start, and is given out when it has ended."""
    return state.join("delays", "weather", within="0s", outer="left", lateness="1h")


@transform(database=remembered)
def add_weather(record: Record[Row], state: State) -> Iterator[Row]:
    """Give out an hour when its delays and its report are there, whichever comes first."""
    yield from map(row_of, same_hour(state).add(record))
    yield from without_weather(state)


@add_weather.at_end
def without_weather(state: State) -> Iterator[Row]:
    """Give out the hours for which no report has come."""
    yield from map(row_of, same_hour(state).unmatched())


def row_of(pair: Pair) -> Row:
    """Return a row of the table."""
    hour = f"{pair.left_time:%Y-%m-%dT%H:%M:%SZ}"
    return {"origin": pair.key, "time_hour": hour, **pair.left, **(pair.right or NO_REPORT)}


if __name__ == "__main__":
    run()
