"""A web shop with some rejected orders, a slow ledger and a failing mail server.

No order is rejected once the file that `FIXED` names exists.
"""

import asyncio
import logging
import os
from collections.abc import AsyncGenerator
from pathlib import Path

from conveyor_sdk import Record, Reject, Retry, run, sink, source, transform

FIXED = Path(os.environ["FIXED"])
TOGETHER, PAUSE_S = 5, float(os.environ.get("SHOP_PAUSE_S", "0.25"))
ITEMS = ("tea", "lamp", "chair", "<b>book</b>")
"""One name contains markup, to test escaping."""


@source(partitions=["north", "south"])
async def orders(partition: str, resume: int | None) -> AsyncGenerator[tuple[Record, int], None]:
    number = resume or 0
    while True:
        for _ in range(TOGETHER):
            order = {
                "order": 9_007_199_254_740_993 + number,
                "item": ITEMS[number % len(ITEMS)],
                "price": 3.50 * (1 + number % 7),
                "to": {"city": "Köln", "express": number % 3 == 0},
            }
            number += 1
            yield Record(order, key=f"{partition}-{number}", headers={"shop": "web"}), number
        await asyncio.sleep(PAUSE_S)


@transform
def validated(order: dict) -> dict:
    if order["order"] % 41 == 5 and not FIXED.exists():
        logging.getLogger("shop").warning("cannot find %s", order["item"])
        raise Reject(f"{order['item']!r} is not in the catalogue")
    if order["order"] % 201 == 7 and not FIXED.exists():
        raise Reject("no delivery to this address")
    return order


@transform
def priced(order: dict) -> dict:
    return {**order, "total": round(order["price"] * 1.19, 2)}


@transform(name="fraud-check")
def checked(order: dict) -> dict | None:
    return order if order["price"] > 20 else None


@sink
def alerts(batch: list[dict]) -> None:
    """Accept every record."""


@sink
async def ledger(batch: list[dict]) -> None:
    """Respond slowly, like an overloaded database."""
    await asyncio.sleep(2.5)


@sink
async def mailer(batch: list[dict]) -> None:
    raise Retry("mail server returned 451: try again later")


run()
