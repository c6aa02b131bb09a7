"""SDK services that count: `python services.py source|transform|sink PORT`.

The `plain_` services do not handle redelivery; the others process each record exactly once. Their
SQLite files are in the directory that `COUNTING` names.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import sqlite3
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from functools import cache
from pathlib import Path

from conveyor_sdk import Context, run, sink, source, transform
from conveyor_sdk.databases import SqliteDatabase
from conveyor_sdk.state import State

FOLDER = Path(os.environ["COUNTING"])
ROWS = "INSERT INTO {} VALUES (:product, :count, :made, :process)"
TOTALS = "INSERT INTO totals VALUES (:word, :count)"

known = SqliteDatabase(FOLDER / "known.sqlite")
written = SqliteDatabase(FOLDER / "written.sqlite")
sold: Counter[int] = Counter()


@source(stable_offsets=True)
async def sales(resume: int | None, ctx: Context) -> AsyncIterator[tuple[dict, int]]:
    """Emit endless sales, with the configured number of products and rate."""
    products, pause = int(ctx.config["products"]), 1 / float(ctx.config.get("rate", "inf"))
    for number in itertools.count(resume or 0):
        yield {"product": number * 7_919 % products, "made": time.time()}, number
        if pause:
            await asyncio.sleep(pause)


@source(bounded=True, stable_offsets=True)
async def lines(resume: int | None, ctx: Context) -> AsyncIterator[tuple[bytes, int]]:
    """The lines of a file."""
    with Path(ctx.config["file"]).open("rb") as text:
        for number, line in enumerate(text):
            if number >= (resume or 0):
                yield line.rstrip(), number


@source(stable_offsets=True)
async def edits(resume: int | None, ctx: Context) -> AsyncIterator[tuple[int, int]]:
    """Emit each key once, then scattered keys, up to the total in the file `edits`."""
    keys, wanted = int(ctx.config["keys"]), 0
    for number in itertools.count(resume or 0):
        while number >= wanted:
            await asyncio.sleep(0.05)
            wanted = int((FOLDER / "edits").read_text() or 0)
        yield number if number < keys else number * 7_919 % keys, number


@transform
def plain_count(sale: dict) -> dict:
    """Add the product's running count, kept in memory."""
    sold[sale["product"]] += 1
    return {**sale, "count": sold[sale["product"]], "process": os.getpid()}


@transform(database=known)
def count(sale: dict, state: State) -> dict:
    """Add the product's running count, kept in durable state."""
    products = state.values("products")
    products[sale["product"]] = so_far = products.get(sale["product"], 0) + 1
    return {**sale, "count": so_far, "process": os.getpid()}


@transform(database=known)
def words(lines: list[str], state: State) -> list[None]:
    """Count words. The totals are emitted at the end of input."""
    state.values("words").add(Counter(" ".join(lines).split()))
    return [None] * len(lines)


@transform(database=known)
def profiles(keys: list[int], state: State, ctx: Context) -> list[None]:
    """Store a new random string of the configured size for each key."""
    kept, size = state.values("profiles"), int(ctx.config["bytes"])
    for key in keys:
        kept[key] = os.urandom(size // 2).hex()
    return [None] * len(keys)


@words.at_end
def totals(state: State) -> Iterator[dict]:
    """Emit each word's count."""
    for word, count in state.values("words").items():
        yield {"word": word, "count": count}


@cache
def plain_table() -> sqlite3.Connection:
    """Return a connection that commits as `SqliteDatabase` does."""
    table = sqlite3.connect(FOLDER / "written.sqlite", check_same_thread=False, timeout=30)
    table.execute("PRAGMA journal_mode = TRUNCATE")
    return table


@sink
def plain_rows(sales: list[dict]) -> None:
    """Write at least one row per sale."""
    with plain_table() as table:
        table.executemany(ROWS.format("plain_rows"), sales)


@sink(database=written)
def rows(sales: list[dict], db: sqlite3.Connection) -> None:
    """A row for each sale."""
    db.executemany(ROWS.format("rows"), sales)


@sink(database=written)
def word_totals(words: list[dict], db: sqlite3.Connection) -> None:
    """A row for each word."""
    db.executemany(TOTALS, words)


if __name__ == "__main__":
    served = {
        "source": (sales, lines, edits),
        "transform": (plain_count, count, words, profiles),
        "sink": (plain_rows, rows, word_totals),
    }[sys.argv[1]]
    run(*served, port=int(sys.argv[2]))
