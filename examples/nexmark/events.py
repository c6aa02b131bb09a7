"""A source of online auction events, as specified by the Nexmark benchmark.

In each group of 50 events, one registers a person, three open auctions and 46 are bids. There are
20 events per second of event time. Each event is generated from its number alone, so offsets are
stable and reading can resume anywhere. Events arrive out of order within their group, so a bid can
precede its auction.

NEXMARK_EVENTS (default 10,000) sets the number of events, NEXMARK_SEED (default 1) the random seed,
and NEXMARK_RATE (default 1,000) the events emitted per second, or 0 for no limit.
"""

import asyncio
import os
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from random import Random

from conveyor_sdk import Record, run, source

COUNT = int(os.environ.get("NEXMARK_EVENTS", "10000"))
SEED = int(os.environ.get("NEXMARK_SEED", "1"))
RATE = int(os.environ.get("NEXMARK_RATE", "1000"))

START = datetime(2026, 1, 1, tzinfo=UTC)
PER_SECOND = 20
GROUP, PERSONS, AUCTIONS = 50, 1, 3
"""The size of a group, and its numbers of persons and auctions. The rest are bids."""
FIRST_ID = 1_000
ACTIVE = 100
"""The number of recent persons and auctions that events refer to."""

NAMES = "Ada", "Ben", "Cleo", "Dan", "Eve", "Finn", "Gil", "Hana", "Ivo", "Jon"
CITIES = {"Phoenix": "AZ", "Oakland": "CA", "Boise": "ID", "Portland": "OR", "Kent": "WA"}
ADJECTIVES = "old", "new", "red", "blue", "small", "large", "broken"
ITEMS = "teapot", "lamp", "clock", "bicycle", "radio", "chair"


@lru_cache(maxsize=10_000)  # Several pipelines read the same events at once.
def event(number: int) -> Record[dict]:
    """Return the event with this number. The record's type is the kind of event."""
    random = Random(SEED << 40 | number)
    group, place = divmod(number, GROUP)
    time = START + timedelta(seconds=number / PER_SECOND)
    value: dict = {"date_time": milliseconds(time)}
    newest_person = FIRST_ID + group * PERSONS
    newest_auction = FIRST_ID + group * AUCTIONS + AUCTIONS - 1

    def one_of(newest: int) -> int:
        return random.randint(max(FIRST_ID, newest - ACTIVE), newest)

    if place < PERSONS:
        kind = "person"
        city = random.choice(list(CITIES))
        value |= {"id": newest_person, "name": random.choice(NAMES)}
        value |= {"city": city, "state": CITIES[city]}
    elif place < PERSONS + AUCTIONS:
        kind = "auction"
        value |= {
            "id": newest_auction - AUCTIONS + place,
            "item_name": f"{random.choice(ADJECTIVES)} {random.choice(ITEMS)}",
            "seller": random.choice([newest_person, one_of(newest_person)]),
            "category": random.randint(10, 14),
            "expires": milliseconds(time + timedelta(seconds=random.uniform(5, 60))),
        }
    else:
        kind = "bid"
        hot = newest_auction - newest_auction % 10  # Half of the bids go to one auction.
        value |= {
            "auction": random.choice([max(FIRST_ID, hot), one_of(newest_auction)]),
            "bidder": one_of(newest_person),
            "price": round(100 * 10 ** random.uniform(0, 6)),
        }
    return Record(value, type=kind, event_time=time)


def milliseconds(time: datetime) -> int:
    """Return a time in the benchmark's format: milliseconds since 1970."""
    return round(time.timestamp() * 1000)


def arriving(offset: int) -> int:
    """Return the number of the event that arrives at an offset."""
    group, place = divmod(offset, GROUP)
    return group * GROUP + (place + 11) * 37 % GROUP


def everything() -> list[Record[dict]]:
    """Return all events in the order in which they arrive."""
    return [event(arriving(offset)) for offset in range(COUNT)]


@source(bounded=True, stable_offsets=True)
async def nexmark(resume: int | None) -> AsyncIterator[tuple[Record[dict], int]]:
    """Yield the events, starting at offset `resume`."""
    for offset in range(resume or 0, COUNT):
        if RATE and offset % GROUP == 0:
            await asyncio.sleep(GROUP / RATE)
        yield event(arriving(offset)), offset


if __name__ == "__main__":
    run()
