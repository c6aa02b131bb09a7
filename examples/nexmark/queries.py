"""A word count and the Nexmark queries, as transforms over auction events.

Their state is stored in the SQLite file that NEXMARK_STATE names (default `state.sqlite`).
"""

import os
from collections.abc import Iterator
from datetime import UTC, datetime
from itertools import groupby

from conveyor_sdk import Record, run, transform
from conveyor_sdk.destinations import SqliteDatabase
from conveyor_sdk.state import State, sliding, tumbling

database = SqliteDatabase(os.environ.get("NEXMARK_STATE", "state.sqlite"))


@transform(database=database)
def word_count(event: Record[dict], state: State) -> Iterator[dict]:
    """Count how often each word has appeared in an item's name."""
    counts = state.values(of=int)
    for word in event.value.get("item_name", "").split():
        counts[word] = counts.get(word, 0) + 1
        yield {"word": word, "count": counts[word]}


@transform
def pass_through(event: dict) -> dict:
    """Query 0: pass all events through unchanged."""
    return event


@transform
def currency_conversion(event: Record[dict]) -> dict | None:
    """Query 1: convert bids to euros."""
    if event.type != "bid":
        return None
    return {**event.value, "price": event.value["price"] * 0.908}


@transform
def selection(event: Record[dict]) -> dict | None:
    """Query 2: select the bids for some of the auctions."""
    if event.type != "bid" or event.value["auction"] % 21:
        return None
    return {"auction": event.value["auction"], "price": event.value["price"]}


@transform(database=database)
def local_items(event: Record[dict], state: State) -> Iterator[dict]:
    """Query 3: find sellers in Oregon, Idaho and California with items in category 10.

    Sellers are always recently registered persons, so a ten-minute join is enough.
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


@transform(database=database)
def average_price(event: Record[dict], state: State) -> dict | None:
    """Query 4: compute the average closing price of each category.

    An auction's highest bid so far counts as its price. A higher bid emits a corrected average.
    """
    auctions = state.values("auctions", of=dict, ttl="1h")
    early = state.lists("early bids", of=dict, ttl="1h")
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
    if not auction["price"]:  # This is the auction's first bid.
        sold += 1
    total += price - auction["price"]
    categories[auction["category"]] = sold, total
    return {"category": auction["category"], "average": total / sold}


@transform(database=database)
def hot_items(event: Record[dict], state: State) -> Iterator[Record[dict]]:
    """Query 5: every 2 seconds, find the auctions with the most bids in the last 10."""
    if event.type == "bid":
        counts = state.windows(sliding("10s", every="2s"), of=int)
        for count in counts.of(event.value["auction"], event.event_time):
            count.value = (count.value or 0) + 1
    yield from hottest_items(state)


@hot_items.at_end
def hottest_items(state: State) -> Iterator[Record[dict]]:
    """Emit the auctions with the most bids in each closed window."""
    counts = state.windows(sliding("10s", every="2s"), of=int)
    for time, group in groupby(counts.closed(together=True), key=lambda count: count.event_time):
        ended = list(group)
        most = max(count.value for count in ended)
        for count in ended:
            if count.value == most:
                hottest = {"until": count.end, "auction": count.key, "bids": most}
                yield Record(hottest, key=str(count.key), event_time=time)


@transform(database=database)
def highest_bid(event: Record[dict], state: State) -> Iterator[dict]:
    """Query 7: find the highest bid in each 10-second window."""
    if event.type == "bid":
        bid = event.value
        for period in state.windows(tumbling("10s"), of=list[int]).of("all", event.event_time):
            period.value = max(period.value or [], [bid["price"], bid["auction"], bid["bidder"]])
    yield from highest_bids(state)


@highest_bid.at_end
def highest_bids(state: State) -> Iterator[dict]:
    """Emit the highest bid of each closed window."""
    for period in state.windows(tumbling("10s"), of=list[int]).closed():
        price, auction, bidder = period.value
        yield {"until": period.end, "price": price, "auction": auction, "bidder": bidder}


@transform(database=database)
def new_sellers(event: Record[dict], state: State) -> Iterator[dict]:
    """Query 8: find persons who registered and opened an auction in the same 10 seconds.

    The period is part of the join key. A person who opens several auctions is emitted only once.
    """
    if event.type == "bid":
        return
    person = event.value["id" if event.type == "person" else "seller"]
    until = datetime.fromtimestamp((event.value["date_time"] // 10_000 + 1) * 10, UTC)
    named = state.values("named", of=bool, ttl="20s")
    for pair in state.join("person", "auction", within="10s").add(event, key=(person, until)):
        if person not in named:
            named[person] = True
            yield {"until": until, "id": person, "name": pair.left["name"]}


if __name__ == "__main__":
    run()
