"""A transform that numbers each partition's records, which exposes double counting.

`COUNT_OTHERS` adds that many state entries that never change.
"""

import os
from secrets import token_hex

from conveyor_sdk import run, transform
from conveyor_sdk.databases import SqliteDatabase
from conveyor_sdk.state import State

OTHERS = range(int(os.environ.get("COUNT_OTHERS", "0")))


@transform(database=SqliteDatabase(os.environ["COUNT_STATE"]))
def count(record: dict, state: State) -> dict:
    numbers = state.values("numbers")
    part = record["partition"]
    numbers[part] = numbers.get(part, 0) + 1
    if numbers[part] == 1:
        state.values("others").update({f"{part} {one}": token_hex(20) for one in OTHERS})
    return record | {"number": numbers[part]}


run()
