"""Typed state returns each value unchanged or rejects it by name; untyped state warns once."""

from __future__ import annotations

import enum
import math
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from random import Random
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import pytest

from conveyor_sdk import Record, Reject, transform
from conveyor_sdk.state import State, advice, tumbling
from conveyor_sdk.testing import run_pipeline, source_of

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)


class Colour(enum.Enum):
    RED = "red"
    BLUE = 2


@dataclass(frozen=True)
class Offer:
    price: Decimal
    until: date | None


class Span(NamedTuple):
    start: datetime
    length: timedelta


class Customer(pydantic.BaseModel):
    number: UUID = pydantic.Field(alias="customerId")
    limit: Decimal


def text(chance):
    return "".join(chance.choices('aé\x00"\\\n😀 1', k=chance.randrange(6)))


def decimal(chance):
    return Decimal(f"{chance.randrange(-(10**30), 10**30)}0E{chance.randint(-35, 3)}")


def moment(chance):
    zone = chance.choice([None, UTC, timezone(timedelta(minutes=330)), ZoneInfo("Europe/Berlin")])
    return (NOON + timedelta(seconds=chance.uniform(-1e9, 1e9))).replace(tzinfo=zone)


SCALARS = {
    int: lambda chance: chance.randrange(-(2**70), 2**70) >> chance.randrange(70),
    float: lambda chance: chance.choice([1.0, 1e300, chance.random()]),
    bool: lambda chance: chance.random() < 0.5,
    str: text,
    bytes: lambda chance: chance.randbytes(chance.randrange(6)),
    Decimal: decimal,
    datetime: moment,
    date: lambda chance: moment(chance).date(),
    time: lambda chance: moment(chance).time(),
    timedelta: lambda chance: timedelta(microseconds=chance.randrange(-(10**13), 10**13)),
    UUID: lambda chance: UUID(int=chance.getrandbits(128)),
    Colour: lambda chance: chance.choice(list(Colour)),
    Offer: lambda chance: Offer(decimal(chance), chance.choice([None, NOON.date()])),
    Span: lambda chance: Span(moment(chance), timedelta(seconds=chance.random())),
    Customer: lambda chance: Customer(customerId=UUID(int=7), limit=decimal(chance)),
}


def typed_value(chance, depth=2):
    """Return a hint, and a function that makes values of it."""
    shape = chance.randrange(7) if depth else 0
    if shape < 2:
        return chance.choice(list(SCALARS.items()))
    hint, make = typed_value(chance, depth - 1)
    if shape == 2:
        return list[hint], lambda c: [make(c) for _ in range(c.randrange(3))]
    if shape == 3:
        return hint | None, lambda c: c.choice([None, make(c)])
    if shape == 4:
        return tuple[hint, Decimal], lambda c: (make(c), decimal(c))
    key = chance.choice([str, int, date, UUID])
    if shape == 5:
        return dict[key, hint], lambda c: {SCALARS[key](c): make(c) for _ in range(2)}
    return set[key], lambda c: {SCALARS[key](c) for _ in range(3)}


def exactly(value):
    """Return a form that is equal only for the same types, digits and offsets."""
    if isinstance(value, dict):
        return {exactly(key): exactly(item) for key, item in value.items()}
    if isinstance(value, list | tuple | set):
        items = list(map(exactly, value))
        return type(value), set(items) if isinstance(value, set) else items
    return type(value), value.isoformat() if isinstance(value, datetime) else repr(value)


def within(target, work, watermark=None):
    with target.database.transaction() as transaction:
        state = State(transaction, "stage", watermark)
        result = work(state)
        state.leave()
    return result


def join_of(state, name, hint):
    return state.join("left", "right", name, within="1s", of=(hint, None), outer="left")


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
def test_any_supported_value_survives_every_kind_of_state_and_a_restart(target, seed):
    chance = Random(seed)
    made = [*SCALARS.items(), *[typed_value(chance) for _ in range(25)]]
    cases = [(str(number), hint, make(chance)) for number, (hint, make) in enumerate(made)]

    def write(state):
        for name, hint, value in cases:
            state.values(name, of=hint)["k"] = value
            state.lists(name, of=hint)["k"].append(value)
            state.maps(name, of=hint)["k"]["field"] = value
            state.timers(name, of=hint).set("k", NOON, value)
            state.window(tumbling("1m"), f"w{name}", key="k", time=NOON, of=hint).value = value
            join_of(state, name, hint).add(Record(value, key="k", type="left", event_time=NOON))

    def check(state):
        for name, hint, value in cases:
            found = [
                state.values(name, of=hint)["k"],
                *state.values(name, of=hint).values(),
                *state.lists(name, of=hint)["k"],
                state.maps(name, of=hint)["k"]["field"],
                *[one.value for one in state.timers(name, of=hint).due()],
                *[one.value for one in state.windows(tumbling("1m"), f"w{name}", of=hint).closed()],
                *[pair.left for pair in join_of(state, name, hint).unmatched()],
            ]
            assert list(map(exactly, found)) == [exactly(value)] * 7, hint

    within(target, write)
    target.database.abandon()
    within(target, check, NOON + timedelta(hours=1))


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
def test_a_value_of_another_type_is_rejected_by_name_or_reads_back(target, seed):
    chance, rejected = Random(seed), 0

    def store(state):
        nonlocal rejected
        for _ in range(300):
            (hint, _), (_, make) = typed_value(chance), typed_value(chance)
            values, value = state.values("prices", of=hint), make(chance)
            try:
                values["k"] = value
            except Reject as error:
                rejected += error.reason.startswith('state.values("prices") holds ')
            else:
                back = values["k"]
                if type(value) in (bytes, Decimal, date, UUID, Offer, Customer, timedelta):
                    assert back == value

    within(target, store)
    assert rejected > 150


@pytest.mark.parametrize(
    ("hint", "value", "reason"),
    [
        (Decimal, "abc", "'abc' is not a Decimal"),
        (float, math.nan, "nan is not a JSON value"),
        (dict[str, Any], {"net": [Decimal(1)]}, r"net.0: Decimal\('1'\) would come back as '1'"),
        (dict, {1: 2}, "would lose its key 1"),
    ],
)
def test_the_rejection_names_the_part(target, hint, value, reason):
    with pytest.raises(Reject, match=reason):
        within(target, lambda state: state.lists("prices", of=hint)["k"].append(value))


def test_a_time_in_the_repeated_hour_is_accepted(target):
    twice = datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"), fold=1)
    within(target, lambda state: state.values(of=list[datetime]).update(k=[twice]))
    (back,) = within(target, lambda state: state.values(of=list[datetime])["k"])
    assert back.timestamp() == twice.timestamp()


def test_a_window_converts_the_value_that_is_set():
    @transform
    def doubled(price: str, state: State):
        window = state.window(tumbling("1h"), key="tea", of=Decimal)
        window.value = price
        return [repr(window.value * 2)]

    assert run_pipeline(source_of(["1.10"]), doubled).written == [["Decimal('2.20')"]]


def test_a_type_can_be_declared_for_existing_state(target):
    within(target, lambda state: state.values().update(tea=Decimal("1.10"), cup="free"))
    within(target, lambda state: state.values(of=Decimal).add({"tea": Decimal("0.20")}))
    assert within(target, lambda state: state.values()["tea"]) == "1.30"
    with pytest.raises(Reject, match="cannot read the value of key 'cup' as Decimal"):
        within(target, lambda state: state.values(of=Decimal).get("cup"))
    with pytest.raises(TypeError, match="cannot be read from JSON"):
        within(target, lambda state: state.values(of=Random))


@pytest.mark.parametrize(("hint", "changes", "warnings"), [(Decimal, 1, 0), (None, 3, 1)])
def test_equal_prices_are_no_change_or_there_is_one_warning(
    caplog, monkeypatch, hint, changes, warnings
):
    monkeypatch.setattr(advice, "_issued", set())

    @transform
    def price_changes(offer: Offer, state):
        prices = state.values("prices", of=hint)
        before, prices["tea"] = prices.get("tea"), offer.price
        state.values("plain")["tea"] = {"list": [1, 1.5, None, "text"]}
        return None if before == offer.price else offer

    offers = source_of([{"price": "1.10", "until": None}] * 3)
    assert len(run_pipeline(offers, price_changes).written) == changes
    assert ["of=Decimal" in message for message in caplog.messages] == [True] * warnings
