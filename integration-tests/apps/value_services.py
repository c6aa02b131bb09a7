"""Reads CSV files and pandas rows, converts them by type hints, and writes objects."""

import os
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path

import numpy as np
import pandas as pd

from conveyor_sdk import run, sink, source, transform
from conveyor_sdk.csv_files import csv_rows
from conveyor_sdk.databases import ObjectDatabase, Objects

DIRECTORY = Path(os.environ["VALUES_DIRECTORY"])
START = datetime(2026, 3, 1, tzinfo=UTC)


@dataclass
class Order:
    id: int
    amount: Decimal
    city: str | None = None
    at: datetime | None = None
    cancelled: bool = False


@source(bounded=True, stable_offsets=True)
async def report(resume):
    for row, offset in csv_rows(DIRECTORY / "report.csv", resume):
        yield row, offset


@source(bounded=True)
async def changes(resume):
    for day in range(3):
        updated_at = START + timedelta(days=day)
        if resume is None or updated_at > resume:
            row = {"id": np.int64(10 + day), "amount": np.float32(0.1), "at": pd.NaT}
            yield {**row, "cancelled": "false"}, updated_at


@transform
def doubled(order: Order) -> Order:
    order.amount *= 2
    return order


def archive(name: str) -> None:
    @sink(name=f"{name}-archive", database=ObjectDatabase(DIRECTORY / name))
    def write(order: Order, db: Objects) -> None:
        db.write(order, "orders.parquet")
        db.write(order, "orders.csv.gz")


for pipeline in ("report", "changes", "pushed"):
    archive(pipeline)
run()
