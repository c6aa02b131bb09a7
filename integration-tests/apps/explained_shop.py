"""Services whose records have every kind of outcome, for `explain` and `dlq edit`."""

import asyncio
import os
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

import pyarrow as pa

from conveyor_sdk import Record, Reject, run, sink, source, transform
from conveyor_sdk.destinations import SqliteDatabase

HERE = Path(os.environ["SHOP_DIRECTORY"])
PRICE = Decimal("12345678901234567.10")


@dataclass
class Order:
    order: int
    price: Decimal
    currency: str


@source(stable_offsets=True)
async def orders(resume):
    for offset in (0, 1, 2, 3, 6):
        if offset >= (resume or 0):
            order = Order(offset, PRICE, "EURO" if offset == 3 else "EUR")
            headers = {"region": "us" if offset == 1 else "eu"}
            yield Record(order, key=b"\xff\x00", headers=headers), offset
    await asyncio.Event().wait()


@source(bounded=True)
async def refunds(resume):
    if resume is None:
        yield Order(100, PRICE, "EUR"), "cursor"


@transform
def checked(order: Order) -> Order | None:
    if order.currency != "EUR":
        raise Reject(f"unknown currency {order.currency!r}")
    return None if order.order == 2 else order


@sink(destination=SqliteDatabase(HERE / "sales.db"))
def sales(order: Order, db) -> None:
    db.execute("CREATE TABLE IF NOT EXISTS sales (id, price)")
    db.execute("INSERT INTO sales VALUES (?, ?)", (order.order, str(order.price)))


@sink
async def europe(order: Order) -> None:
    while order.order == 6 and not (HERE / "go").exists():
        await asyncio.sleep(0.05)


@source(bounded=True, stable_offsets=True)
async def prices(resume):
    if not resume:
        yield pa.table({"id": [0, 1, -2, 3, -4, 5], "price": [PRICE] * 6}), 0


@sink(destination=SqliteDatabase(HERE / "prices.db"))
def catalog(table: pa.Table, db) -> None:
    db.execute("CREATE TABLE IF NOT EXISTS prices (id, price)")
    for row in table.to_pylist():
        if row["id"] < 0:
            raise Reject("negative ID")
        db.execute("INSERT INTO prices VALUES (?, ?)", (row["id"], repr(row["price"])))


run()
