"""Compute the queries in plain Python and compare them with the pipelines' results.

    python verify.py       # in this directory, after `conveyor dev`

No result should be missing, wrong or duplicated.
"""

import json
import os
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from datetime import timedelta

import events

from conveyor_sdk import Record

Events = list[Record[dict]]


def word_count(happened: Events) -> Iterator[dict]:
    """Yield every count of each word, from one up to its total."""
    names = [event.value["item_name"] for event in of("auction", happened)]
    for word, count in Counter(" ".join(names).split()).items():
        yield from ({"word": word, "count": number} for number in range(1, count + 1))


def pass_through(happened: Events) -> Iterator[dict]:
    """Query 0."""
    yield from (event.value for event in happened)


def currency_conversion(happened: Events) -> Iterator[dict]:
    """Query 1."""
    for bid in of("bid", happened):
        yield {**bid.value, "price": bid.value["price"] * 0.908}


def selection(happened: Events) -> Iterator[dict]:
    """Query 2."""
    for bid in of("bid", happened):
        if bid.value["auction"] % 21 == 0:
            yield {name: bid.value[name] for name in ("auction", "price")}


def local_items(happened: Events) -> Iterator[dict]:
    """Query 3."""
    persons = {person.value["id"]: person.value for person in of("person", happened)}
    for auction in of("auction", happened):
        seller = persons.get(auction.value["seller"], {"state": ""})
        if auction.value["category"] == 10 and seller["state"] in {"OR", "ID", "CA"}:
            found = {name: seller[name] for name in ("name", "city", "state")}
            yield {**found, "auction": auction.value["id"]}


def average_price(happened: Events) -> Iterator[dict]:
    """Query 4, with only the final average of each category."""
    auctions = {auction.value["id"]: auction.value for auction in of("auction", happened)}
    prices: dict[int, int] = {}
    for bid in of("bid", happened):
        number, price = bid.value["auction"], bid.value["price"]
        if number in auctions and bid.value["date_time"] <= auctions[number]["expires"]:
            prices[number] = max(price, prices.get(number, 0))
    categories = defaultdict(list)
    for number, price in prices.items():
        categories[auctions[number]["category"]].append(price)
    for category, found in categories.items():
        yield {"category": category, "average": sum(found) / len(found)}


def hot_items(happened: Events) -> Iterator[dict]:
    """Query 5."""
    for until, bids in periods(of("bid", happened), every=2):
        counts = Counter(bid.value["auction"] for bid in bids)
        most = max(counts.values())
        for auction, count in counts.items():
            if count == most:
                yield {"until": until, "auction": auction, "bids": most}


def highest_bid(happened: Events) -> Iterator[dict]:
    """Query 7."""
    names = "price", "auction", "bidder"
    for until, bids in periods(of("bid", happened), every=10):
        highest = max([bid.value[name] for name in names] for bid in bids)
        yield {"until": until, **dict(zip(names, highest, strict=True))}


def new_sellers(happened: Events) -> Iterator[dict]:
    """Query 8."""
    for until, found in periods(happened, every=10):
        sellers = {auction.value["seller"] for auction in of("auction", found)}
        for person in of("person", found):
            if person.value["id"] in sellers:
                yield {"until": until, "id": person.value["id"], "name": person.value["name"]}


def of(kind: str, happened: Events) -> Events:
    """Return the events of one kind."""
    return [event for event in happened if event.type == kind]


def periods(happened: Events, every: int) -> Iterator[tuple[str, Events]]:
    """Yield the end and the events of 10-second windows that slide by `every` seconds."""
    until, last = events.START, max(event.event_time for event in happened)
    while until <= last + timedelta(seconds=10):
        until += timedelta(seconds=every)
        since = until - timedelta(seconds=10)
        if found := [event for event in happened if since <= event.event_time < until]:
            yield until.isoformat(), found


def compare(query: str, answers: Iterable[dict], happened: Events) -> tuple[list, list]:
    """Return the missing results, and the wrong or duplicated ones."""
    if query == "average_price":  # Only the last result of each category counts.
        answers = {answer["category"]: answer for answer in answers}.values()
    found = Counter(json.dumps(answer, sort_keys=True) for answer in answers)
    wanted = Counter(json.dumps(one, sort_keys=True) for one in globals()[query](happened))
    missing, wrong = wanted - found, found - wanted
    return list(map(json.loads, missing.elements())), list(map(json.loads, wrong.elements()))


def main() -> None:
    """Compare the results table with the expected results."""
    with sqlite3.connect(os.environ.get("NEXMARK_RESULTS", "results.sqlite")) as table:
        rows = table.execute("SELECT query, answer FROM results ORDER BY rowid").fetchall()
    happened = events.everything()
    for query in sorted({query for query, _ in rows}):
        answers = [json.loads(answer) for name, answer in rows if name == query]
        missing, wrong = compare(query.replace("-", "_"), answers, happened)
        print(f"{query}: {len(answers)} results, {len(wrong)} wrong, {len(missing)} missing")


if __name__ == "__main__":
    main()
