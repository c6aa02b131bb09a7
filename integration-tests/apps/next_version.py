"""Renamed services for the stages of a pipeline that numbers and sums records."""

import os
import sqlite3

from conveyor_sdk import run, sink, transform
from conveyor_sdk.databases import SqliteDatabase
from conveyor_sdk.state import State


@transform(database=SqliteDatabase(os.environ["COUNT_STATE"]))
def recount(record: dict, state: State) -> dict:
    numbers = state.values("numbers")
    part = record["partition"]
    numbers[part] = numbers.get(part, 0) + 1
    return record | {"number": numbers[part]}


@sink(database=SqliteDatabase(os.environ["TALLY_STATE"]))
def elsewhere(batch: list[dict], db: sqlite3.Connection) -> None:
    raise ValueError("there is no such table")


run()
