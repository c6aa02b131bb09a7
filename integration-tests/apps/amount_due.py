"""A transform that adds up the amounts that the Node.js, Go and Java examples compute."""

from conveyor_sdk import run, transform


@transform
def due(order: dict) -> dict:
    return {**order, "due": order["total"] + order["tax"] + order["shipping"]}


run()
