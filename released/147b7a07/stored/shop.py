import asyncio
from collections.abc import AsyncIterator

from conveyor_sdk import Reject, run, sink, source, transform


@source
async def orders(resume: int | None) -> AsyncIterator[tuple[dict[str, int], int]]:
    for number in range(resume or 0, 1000):
        yield {"order": number, "price": number % 7, "quantity": 3}, number + 1
    await asyncio.Event().wait()


@transform
def priced(order: dict[str, int]) -> dict[str, int] | None:
    if order["order"] % 100 == 13:
        raise Reject(f"no price for order {order['order']}")
    return {**order, "total": order["price"] * order["quantity"]} if order["price"] else None


@sink
def show(batch: list[dict[str, int]]) -> None:
    print(len(batch), "orders", flush=True)


run()
