"""Queries over the events of an auction: a word count, and those of the Nexmark benchmark.

What they remember stands in the SQLite file that NEXMARK_STATE names (default `state.sqlite`).
"""

import os
from collections.abc import Iterator
from datetime import UTC, datetime
from itertools import groupby

from conveyor_sdk import Record, run, transform
from conveyor_sdk.databases import SqliteDatabase
from conveyor_sdk.state import State, sliding, tumbling

remembered = SqliteDatabase(os.environ.get("NEXMARK_STATE", "state.sqlite"))


@transform(database=remembered)
def word_count(event: Record[dict], state: State) -> Iterator[dict]:
    """How often has each word been in the name of an item?"""
    counts = state.values(of=int)
    for word in event.value.get("item_name", "").split():
        counts[word] = counts.get(word, 0) + 1
        yield {"word": word, "count": counts[word]}


@transform
def pass_through(event: dict) -> dict:
    """Query 0: all events as they are."""
    return event


@transform
def currency_conversion(event: Record[dict]) -> dict | None:
    """Query 1: what are the bids in euros?"""
    if event.type != "bid":
        return None
    return {**event.value, "price": event.value["price"] * 0.908}


@transform
def selection(event: Record[dict]) -> dict | None:
    """Query 2: what is bid for some of the auctions?"""
    if event.type != "bid" or event.value["auction"] % 21:
        return None
    return {"auction": event.value["auction"], "price": event.value["price"]}


@transform(database=remembered)
def local_items(event: Record[dict], state: State) -> Iterator[dict]:
    """Query 3: who in Oregon, Idaho and California sells something of category 10?

    Sellers are among the newest persons, so ten minutes are enough to remember them.
    """
    if event.type == "person" and event.value["state"] in {"OR", "ID", "CA"}:
        seller = event.value["id"]
    elif event.type == "auction" and event.value["category"] == 10:
        seller = event.value["seller"]
    else:
        return
    for pair in state.join("person", "auction", within="10m").add(event, key=seller):
        person = {name: pair.left[name] for name in ("name", "city", "state")}
        yield {**person, "auction": pair.right["id"]}


@transform(database=remembered)
def average_price(event: Record[dict], state: State) -> dict | None:
    """Query 4: at what price do auctions end, on average of each category?

    The highest bid counts until there is a higher one, which corrects the average.
    """
    auctions = state.values("auctions", of=dict, kept="1h")
    early = state.lists("early bids", of=dict, kept="1h")
    if event.type == "auction":
        number, bids = event.value["id"], list(early[event.value["id"]])
        del early[number]
        auctions[number] = {**event.value, "price": 0}
    elif event.type == "bid":
        number, bids = event.value["auction"], [event.value]
        if number not in auctions:
            early[number].append(event.value)
            return None
    else:
        return None
    auction = auctions[number]
    price = max((bid["price"] for bid in bids if bid["date_time"] <= auction["expires"]), default=0)
    if price <= auction["price"]:
        return None
    auctions[number] = {**auction, "price": price}
    categories = state.values("categories", of=tuple[int, int])
    sold, total = categories.get(auction["category"], (0, 0))
    if not auction["price"]:  # its first bid
        sold += 1
    total += price - auction["price"]
    categories[auction["category"]] = sold, total
    return {"category": auction["category"], "average": total / sold}


@transform(database=remembered)
def hot_items(event: Record[dict], state: State) -> Iterator[Record[dict]]:
    """Query 5: which auctions had the most bids in the last 10 seconds, asked every 2 seconds?"""
    if event.type == "bid":
        counts = state.windows(sliding("10s", every="2s"), of=int)
        for count in counts.of(event.value["auction"], event.event_time):
            count.value = (count.value or 0) + 1
    yield from hottest_items(state)


@hot_items.at_end
def hottest_items(state: State) -> Iterator[Record[dict]]:
    """Of each 10 seconds that are over."""
    counts = state.windows(sliding("10s", every="2s"), of=int)
    for time, group in groupby(counts.closed(together=True), key=lambda count: count.event_time):
        ended = list(group)
        most = max(count.value for count in ended)
        for count in ended:
            if count.value == most:
                hottest = {"until": count.end, "auction": count.key, "bids": most}
                yield Record(hottest, key=str(count.key), event_time=time)


@transform(database=remembered)
def highest_bid(event: Record[dict], state: State) -> Iterator[dict]:
    """Query 7: what was the highest bid of each 10 seconds?"""
    if event.type == "bid":
        bid = event.value
        for period in state.windows(tumbling("10s"), of=list[int]).of("all", event.event_time):
            period.value = max(period.value or [], [bid["price"], bid["auction"], bid["bidder"]])
    yield from highest_bids(state)


@highest_bid.at_end
def highest_bids(state: State) -> Iterator[dict]:
    """Of each 10 seconds that are over."""
    for period in state.windows(tumbling("10s"), of=list[int]).closed():
        price, auction, bidder = period.value
        yield {"until": period.end, "price": price, "auction": auction, "bidder": bidder}


@transform(database=remembered)
def new_sellers(event: Record[dict], state: State) -> Iterator[dict]:
    """Query 8: who has registered and opened an auction in the same 10 seconds?

    The period is a part of the join's key. Who opens several auctions in it is named once.
    """
    if event.type == "bid":
        return
    person = event.value["id" if event.type == "person" else "seller"]
    until = datetime.fromtimestamp((event.value["date_time"] // 10_000 + 1) * 10, UTC)
    named = state.values("named", of=bool, kept="20s")
    for pair in state.join("person", "auction", within="10s").add(event, key=(person, until)):
        if person not in named:
            named[person] = True
            yield {"until": until, "id": person, "name": pair.left["name"]}


if __name__ == "__main__":
    run()
