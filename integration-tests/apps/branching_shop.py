"""A service of each kind with a typed `config`, for a pipeline that branches and merges."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal

from pydantic import BaseModel

from conveyor_sdk import Context, Record, Reject, lookup, run, sink, source, transform
from conveyor_sdk.state import State, tumbling


@dataclass(frozen=True)
class Reading:
    count: int


@dataclass(frozen=True)
class Plans:
    gold: set[str]


class Pricing(BaseModel):
    rate: Decimal


@dataclass(frozen=True)
class Windows:
    size: timedelta


@dataclass(frozen=True)
class Printing:
    prefix: str


def order(number: int) -> dict:
    time = datetime(2026, 1, 1, tzinfo=UTC) + timedelta(minutes=7 * number)
    return {"id": number, "user": f"u{number % 4}", "quantity": number % 7, "at": time.isoformat()}


@source(bounded=True, stable_offsets=True, key="user", event_time="at")
async def orders(resume, config: Reading):
    for number in range(resume or 0, config.count):
        yield order(number), number


@lookup
def plans(user: str, config: Plans):
    return None if user == "u3" else {"plan": "gold" if user in config.gold else "free"}


@transform
def priced(order: dict, ctx: Context, config: Pricing):
    if order["quantity"] == 6:
        raise Reject("too many")
    return {"id": order["id"], "total": order["quantity"] * config.rate, "attempt": ctx.attempt}


@transform
def counted(order: Record[dict], state: State, config: Windows):
    window = state.window(tumbling(config.size), key=order.key.decode(), of=int)
    window.value = (window.value or 0) + 1


@counted.at_end
def counts(state: State, config: Windows):
    for window in state.windows(tumbling(config.size), of=int).closed():
        yield {"user": window.key, "start": window.start, "orders": window.value}


@sink
def printed(line: str, config: Printing):
    print(f"{config.prefix}>{line}", flush=True)


if __name__ == "__main__":
    run()
