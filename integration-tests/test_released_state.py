"""SQL stages and table operators finish the windows and joins that a release left open.

The expected results are computed here, from the input alone.
"""

from __future__ import annotations

import json
from functools import reduce
from operator import itemgetter, or_
from statistics import median

from harness.recorded.selection import scenarios
from harness.recorded.transforms import (
    COMMITTED,
    NAMES,
    SALES,
    plain,
    records,
    start,
    upserts,
)
from harness.recorded.transforms import UPSERTS as SINK

from conveyor_sdk import Record

SHOPS = {"north": "Oslo", "Käse": "Bern"}
BY_ID = {sale["id"]: plain(sale) for sale in SALES}
"""A sale's ID is also its minute."""


def cents(first, stop, shop=None):
    """Return the amount of each sale in a span of minutes, by its ID."""
    return {
        n: sale["cents"]
        for n, sale in BY_ID.items()
        if first <= n < stop and shop in (None, sale["shop"])
    }


TUMBLING = [(shop, at, cents(at, at + 10, shop)) for shop in SHOPS for at in (0, 10, 40)]
SLIDING = [(at, cents(at, at + 20)) for at in (-10, 0, 10, 30, 40)]
SESSIONS = [(shop, cents(at, at + 30, shop)) for shop in SHOPS for at in (0, 30)]
PARTIALS = [
    {
        "shop": shop,
        "slot": at,
        "sales": len(found),
        "total": sum(found.values()),
        "mean": sum(found.values()) / len(found),
        "least": min(found.values()),
        "best": max(found, key=found.get),
        "large": sum(one > 50 for one in found.values()),
        "free": 0 in found.values(),
    }
    for shop, at, found in TUMBLING
]
EXPECTED = {
    "sql-partials": PARTIALS,
    "sql-postgres": PARTIALS,
    "sql-rows": [
        {"id": n, "cents": amount}
        for at in (0, 10, 40)
        for n, amount in sorted(cents(at, at + 10).items(), key=itemgetter(1))[-3:]
    ],
    "sql-sliding": [{"slot": at % 60, "total": sum(found.values())} for at, found in SLIDING],
    "sql-sessions": [
        {"shop": shop, "slot": min(found), "total": sum(found.values())} for shop, found in SESSIONS
    ],
    "sql-session-rows": [
        {"shop": shop, "slot": min(found), "middle": float(median(found.values()))}
        for shop, found in SESSIONS
    ],
    "sql-join": [{"id": n, "later": n + 8 if n + 8 in BY_ID else None} for n in BY_ID],
    "aggregate": [
        {
            "shop": shop,
            "window_start": at,
            "window_end": at + 10,
            "sales": len(found),
            "total": sum(found.values()),
            "mean": sum(found.values()) / len(found),
            "least": min(found.values()),
            "most": max(found.values()),
            "earliest": min(found),
            "latest": max(found),
            "prices": len(set(found.values())),
            "bits": reduce(or_, found.values()),
        }
        for shop, at, found in TUMBLING
    ],
    "aggregate-sliding": [
        {"window_start": at, "window_end": at + 20, "total": sum(found.values())}
        for at, found in SLIDING
    ],
    "aggregate-sessions": [
        {"shop": shop, "window_start": min(found), "total": sum(found.values())}
        for shop, found in SESSIONS
    ],
    "join": [
        {"id": order, "id_right": payment}
        for order in BY_ID
        if order % 4 < 2
        for payment in [n for n in (order - 6, order - 2) if n in BY_ID] or [None]
    ],
    "dedupe": [BY_ID[n] for n in (0, 1, 10, 11, 40, 41)],
}


def in_any_order(rows, columns):
    return sorted(json.dumps([row[column] for column in columns]) for row in rows)


@scenarios("transforms", [name for name in NAMES if name != "sql-running"])
def test_the_result_has_the_rows_of_both_releases_once(name, place):
    """The committed sales are only in the state, and the later ones are redelivered."""
    stage = start(place, name)
    resumed, last = stage.write(records(COMMITTED), first=COMMITTED), stage.end()
    assert not resumed.dead_letters
    emitted = [*place.facts["emitted"], *map(plain, resumed.rows + last.rows)]
    columns = list(EXPECTED[name][0])
    assert in_any_order(emitted, columns) == in_any_order(EXPECTED[name], columns)


@scenarios("transforms", ["sql-running"])
def test_running_totals_continue_and_a_sink_keeps_the_newest(name, place):
    database = place.database("sqlite")
    sink = place.start("sqlite.sink", database.config | SINK, "sink")

    def totals(minutes):
        found = {city: cents(0, minutes, shop).values() for shop, city in SHOPS.items()}
        return sorted((city, len(amounts), sum(amounts)) for city, amounts in found.items())

    outdated = Record({"city": "Oslo", "sales": 0, "total": 0}, headers=place.facts["headers"])
    assert not sink.write([outdated], first=100).dead_letters
    assert database.sql("SELECT * FROM cities ORDER BY city") == totals(13)

    resumed = start(place, name).write(records(COMMITTED), first=COMMITTED)
    assert not sink.write(upserts(resumed), first=200).dead_letters
    assert database.sql("SELECT * FROM cities ORDER BY city") == totals(60)
