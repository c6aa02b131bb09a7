"""Stages that each reject some of what is pushed to them."""

import os
from collections.abc import Iterator

from conveyor_sdk import Reject, run, sink, transform


@transform
def split(order: dict) -> Iterator[dict]:
    if order["n"] % 10 == 1:
        raise Reject("rejected by the transform")
    if order["n"] % 10 != 2:
        yield {**order, "part": 0}
        yield {**order, "part": 1}


@sink
def store(order: dict) -> None:
    if (order["n"] % 10, order["part"]) == (3, 1):
        raise Reject("one of two outputs is rejected")


@sink
def audit(order: dict) -> None:
    if order["n"] % 10 == 4:
        raise Reject("rejected on one of two branches")


run(*{"split": [split], "sinks": [store, audit]}[os.environ["SERVICE"]])
