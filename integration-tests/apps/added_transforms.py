"""Transforms that a new pipeline version adds: a stateful one and two failing ones."""

import os

from conveyor_sdk import Busy, Reject, run, transform
from conveyor_sdk.databases import SqliteDatabase
from conveyor_sdk.state import State


@transform(database=SqliteDatabase(os.environ["TALLY_STATE"]))
def tally(record: dict, state: State) -> dict:
    counts = state.values("tally")
    counts["records"] = counts.get("records", 0) + 1
    return record


@transform
def stuck(record: dict) -> dict:
    raise Busy("the warehouse is closed", after=1)


@transform
def picky(record: dict) -> dict:
    raise Reject("it has no price")


run()
