"""Two versions of some transforms, a source and a sink. The first argument is the version."""

import asyncio
import json
import os
import sys
from collections.abc import AsyncGenerator
from decimal import Decimal
from pathlib import Path
from typing import Any

import pyarrow as pa

from conveyor_sdk import Context, Record, Reject, run, sink, source, transform
from conveyor_sdk.databases import SqliteDatabase

DIRECTORY, VERSION = Path(os.environ["SHADOW_DIRECTORY"]), sys.argv[1]
HEADERS = {name: name for name in "abcdefgh"}


@source(bounded=True, stable_offsets=True)
async def orders(resume: int | None, ctx: Context) -> AsyncGenerator[tuple[Record, int], None]:
    for offset in range(resume or 0, 200):
        while offset >= 100 and "gate" in ctx.config and not (DIRECTORY / "gate").exists():
            await asyncio.sleep(0.05)
        yield Record({"id": offset}, key=bytes([255, offset]), headers=HEADERS), offset


@source(bounded=True, stable_offsets=True)
async def tables(resume: int | None) -> AsyncGenerator[tuple[pa.Table, int], None]:
    for first in range(resume or 0, 200, 100):
        yield pa.table({"id": range(first, first + 100)}), first


def priced(order: dict, ctx: Context) -> dict | None:
    number, has_bugs = order["id"], "bugs" in ctx.config
    if number == 3 or (number == 4 and not has_bugs):
        raise Reject("no price")
    if has_bugs and number == 5:
        raise ValueError(f"cannot log in with {ctx.config['bugs']}")
    if number == 6 or (has_bugs and number == 7):
        return None
    return {"id": number, "total": Decimal("9.99" if has_bugs and number == 108 else "10.00")}


@transform(version=VERSION)
async def price(order: dict, ctx: Context) -> dict | None:
    if "hang" in ctx.config:
        await asyncio.Event().wait()
    return priced(order, ctx)


@transform(version=VERSION)
def price_tables(table: pa.Table, ctx: Context) -> pa.Table:
    rows = filter(None, [priced(order, ctx) for order in table.to_pylist()])
    schema = pa.schema({"id": pa.int64(), "total": pa.decimal128(9, 2)})
    return pa.Table.from_pylist(list(rows), schema)


@transform(version=VERSION, database=SqliteDatabase(DIRECTORY / "state.sqlite"))
def stateful(order: dict, db: Any) -> dict:
    (DIRECTORY / f"stateful-{VERSION}").touch()
    return order


@sink
def write(table: pa.Table, ctx: Context) -> None:
    with (DIRECTORY / ctx.config["file"]).open("a") as file:
        file.writelines(json.dumps(row, default=str) + "\n" for row in table.to_pylist())


run(price, price_tables, stateful, *([orders, tables, write] if VERSION == "1" else []))
