"""Generate Nexmark's events as JSON lines, with its default proportions, sizes, rate and skew.

Events come in rounds of one person, three auctions and 46 bids. Each stream is in the order of its
times, and is divided into two consecutive files, because Flink reads a file in one thread.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import polars as pl
import pyarrow as pa

SEED = 2002
START = np.datetime64("2026-01-01T00:00:00", "ms")
EVENTS_PER_MS = 10
ROUND = 50
PLACES = {"person": range(1), "auction": range(1, 4), "bid": range(4, ROUND)}
"""The places of each stream's events in a round."""
ROUNDS_PER_BATCH = 5000
FIRST_ID, ACTIVE_PEOPLE, OPEN_AUCTIONS, CHANNELS = 1000, 1000, 100, 10_000
LEAD = 10
"""An event may refer to this many people and auctions that do not exist yet."""
HOT_EVERY = 100
"""The hot seller, bidder and auction change after this many new ones."""
COLUMNS = {
    "person": {"id": "integer", "date_time": "time"}
    | dict.fromkeys(("name", "city", "state"), "text"),
    "auction": dict.fromkeys(("id", "seller", "category"), "integer")
    | dict.fromkeys(("date_time", "expires"), "time"),
    "bid": dict.fromkeys(("auction", "bidder", "price"), "integer")
    | {"channel": "text", "url": "text", "date_time": "time", "extra": "text"},
}
"""The types of the columns that queries use."""

Numbers = np.typing.NDArray[np.int64]


def write_stream(stream: str, events: int, directory: Path) -> None:
    """Write one stream's share of `events` events."""
    directory.mkdir(exist_ok=True)
    generate = getattr(_Generator(stream), stream)
    for part, rounds in enumerate(np.array_split(np.arange(max(2, events // ROUND)), 2)):
        with (directory / f"{part}.jsonl").open("wb") as file:
            for batch in np.array_split(rounds, len(rounds) // ROUNDS_PER_BATCH + 1):
                numbers = np.add.outer(batch * ROUND, PLACES[stream]).ravel()
                pl.DataFrame(generate(numbers)).write_ndjson(file)


class _Generator:
    """Each public method returns the columns of the events with the given numbers."""

    def __init__(self, stream: str) -> None:
        self._random = np.random.default_rng([SEED, PLACES[stream].start])
        hot = ["Google", "Facebook", "Baidu", "Apple"]
        self._channels = pl.Series([*(f"channel-{n}" for n in range(CHANNELS)), *hot])
        count = len(self._channels)
        a, b, c = (self._text(count, 3, 5) + "/" for _ in range(3))
        ids = pl.Series(
            f"&channel_id={self._random.integers(2**31)}" if n < CHANNELS and n % 10 else ""
            for n in range(count)
        )
        self._urls = "https://www.example.com/" + a + b + c + "item.htm?query=1" + ids

    def person(self, events: Numbers) -> dict[str, Any]:
        count = len(events)
        first = self._choice(count, ("Ada ", "Boris ", "Chloe ", "David ", "Elena ", "Farid "))
        a, b, c, d = (self._text(count, 4, 5, "09") for _ in range(4))
        return {
            "id": FIRST_ID + events // ROUND,
            "name": first + self._choice(count, ("Baker", "Garcia", "Kim", "Novak", "Okafor")),
            "email_address": self._text(count, 3, 7) + "@" + self._text(count, 3, 5) + ".com",
            "credit_card": a + " " + b + " " + c + " " + d,
            "city": self._choice(count, ("Tucson", "San Diego", "Boise", "Salem", "Spokane")),
            "state": self._choice(count, ("AZ", "CA", "ID", "OR", "WA", "WY")),
            "date_time": _time(events),
            "extra": self._text(count, 112, 168),
        }

    def auction(self, events: Numbers) -> dict[str, Any]:
        count = len(events)
        initial = self._price(count)
        duration = self._random.integers(EVENTS_PER_MS, 2 * OPEN_AUCTIONS * ROUND // 3, count)
        return {
            "id": FIRST_ID + events // ROUND * 3 + events % ROUND - 1,
            "item_name": self._text(count, 3, 20),
            "description": self._text(count, 3, 100),
            "initial_bid": initial,
            "reserve": initial + self._price(count),
            "date_time": _time(events),
            "expires": _time(events + duration),
            "seller": self._recent(events // ROUND, ACTIVE_PEOPLE, hot_share=0.75),
            "category": self._random.integers(10, 15, count),
            "extra": self._text(count, 312, 468),
        }

    def bid(self, events: Numbers) -> dict[str, Any]:
        count = len(events)
        hot = self._random.integers(CHANNELS, len(self._channels), count)
        other = self._random.integers(0, CHANNELS, count)
        channels = np.where(self._random.random(count) < 0.5, hot, other)
        return {
            "auction": self._recent(events // ROUND * 3 + 2, OPEN_AUCTIONS, hot_share=0.5),
            "bidder": self._recent(events // ROUND, ACTIVE_PEOPLE, hot_share=0.75, hot_place=1),
            "price": self._price(count),
            "channel": self._channels.gather(channels),
            "url": self._urls.gather(channels),
            "date_time": _time(events),
            "extra": self._text(count, 54, 82),
        }

    def _recent(self, last: Numbers, active: int, hot_share: float, hot_place: int = 0) -> Numbers:
        """Return the hot ID, or any of the `active` ones up to `last`."""
        hot = last // HOT_EVERY * HOT_EVERY + hot_place
        other = self._random.integers(np.maximum(last + 1 - active, 0), last + 1 + LEAD)
        return FIRST_ID + np.where(self._random.random(len(last)) < hot_share, hot, other)

    def _price(self, count: int) -> Numbers:
        return np.rint(10 ** self._random.uniform(2, 8, count)).astype(np.int64)

    def _choice(self, count: int, values: Sequence[str]) -> pl.Series:
        return pl.Series(values).gather(self._random.integers(0, len(values), count))

    def _text(self, count: int, shortest: int, below: int, span: str = "az") -> pl.Series:
        ends = np.append(0, self._random.integers(shortest, below, count).cumsum())
        letters = self._random.integers(ord(span[0]), ord(span[1]) + 1, ends[-1], np.uint8)
        buffers = pa.py_buffer(ends), pa.py_buffer(letters)
        return pl.Series(pa.LargeStringArray.from_buffers(count, *buffers))


def _time(events: Numbers) -> pl.Series:
    return pl.Series(START + events // EVENTS_PER_MS).dt.strftime("%Y-%m-%dT%H:%M:%S%.3fZ")
