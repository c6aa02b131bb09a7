"""A handler receives a typed value as it was yielded."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import TYPE_CHECKING, Any, Optional
from uuid import UUID

import pytest
from pydantic import BaseModel

from conveyor_sdk import CodecError, Record, sink
from conveyor_sdk.testing import run_pipeline, source_of
from conveyor_sdk.values.codec import codec_for, encode

if TYPE_CHECKING:
    from nowhere import Unknown


class Colour(Enum):
    RED = "red"
    BLUE = "blue"


class Address(BaseModel):
    street: str
    since: date


@dataclass
class Line:
    price: Decimal
    colours: frozenset[Colour] = frozenset()


@dataclass
class Order:
    id: UUID
    at: datetime
    day: date
    clock: time
    took: timedelta
    lines: list[Line]
    first: Line
    by_name: dict[str, Line]
    place: tuple[int, Decimal]
    raw: bytes
    address: Address
    anything: Any
    text: str
    either: int | str
    shipped: datetime | None = None
    parent: Optional[Order] = None  # noqa: UP045
    total: Decimal = field(init=False)

    def __post_init__(self) -> None:
        self.total = sum((line.price for line in self.lines), Decimal())


def order(**changes: Any) -> Order:
    """Return an order with every kind of field."""
    line = Line(Decimal("1.50"), frozenset({Colour.RED, Colour.BLUE}))
    fields: dict[str, Any] = {
        "id": UUID(int=7),
        "at": datetime(2024, 5, 1, 12, 30, tzinfo=UTC),
        "day": date(2024, 5, 1),
        "clock": time(7, 30),
        "took": timedelta(hours=1, microseconds=5),
        "lines": [line, Line(Decimal("0.1"))],
        "first": line,
        "by_name": {"a": line},
        "place": (1, Decimal("2.0")),
        "raw": b"\xff\x00",
        "address": Address(street="Main", since=date(2020, 1, 1)),
        "anything": {"at": "2024-05-01"},
        "text": "2024-05-01",
        "either": "x",
    }
    return Order(**{**fields, **changes})


def test_a_dataclass_comes_back_with_its_fields() -> None:
    """A dataclass with nested fields survives a pipeline."""
    written = []

    @sink
    def stored(value: Order) -> None:
        written.append(value)

    @sink
    def recorded(value: Record[Order]) -> None:
        written.append(value.value)

    given = order(parent=order(), shipped=datetime(2024, 5, 2, tzinfo=UTC))
    for service in (stored, recorded):
        assert run_pipeline(source_of([given]), service).dead_letters == []
    assert written == [given, given]


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (datetime, datetime(2024, 5, 1)),
        (Decimal, Decimal("1.10")),
        (Colour, Colour.RED),
        (Address, Address(street="Main", since=date(2020, 1, 1))),
        (Line | None, Line(Decimal(1))),
        (dict[str, date], {"a": date(2024, 5, 1)}),
        (Mapping[str, date], {"a": date(2024, 5, 1)}),
        (set[int], {1, 2}),
    ],
)
def test_a_whole_value_may_have_such_a_type(hint: Any, value: object) -> None:
    """Types that are supported as fields are also supported as whole values."""
    codec = codec_for(hint)
    assert codec is not None
    assert codec(encode(value)) == value


@pytest.mark.parametrize(
    ("payload", "reason"),
    [
        (b'{"price":"much"}', "the payload is not a Line: price: 'much' is not a Decimal"),
        (b'{"price":1,"colours":["red","green"]}', "colours[1]: 'green' is not a Colour"),
        (b'{"price":1,"colours":"red"}', "colours: 'red' is not an array"),
        (b'{"price":1,"size":2}', "size"),
    ],
)
def test_a_field_that_does_not_fit_is_named(payload: bytes, reason: str) -> None:
    """The error names the mismatched field and its value."""
    codec = codec_for(Line)
    assert codec is not None
    with pytest.raises(CodecError) as raised:
        codec(payload)
    assert reason in str(raised.value)


def test_null_is_none_and_numbers_are_exact() -> None:
    """A JSON number converts exactly to Decimal, and null converts to None."""
    codec = codec_for(Line)
    assert codec is not None
    assert codec(b'{"price":0.1}') == Line(Decimal("0.1"))
    assert codec(b'{"price":null,"colours":null}') == Line(None, None)  # type: ignore[arg-type]


def test_hints_for_type_checkers_alone_do_not_hide_the_others() -> None:
    """A field with an unresolvable hint keeps its JSON value, and the others are converted."""

    @dataclass
    class Checked:
        what: Unknown
        at: date

    codec = codec_for(Checked)
    assert codec is not None
    assert codec(b'{"what":[1],"at":"2024-05-01"}') == Checked([1], date(2024, 5, 1))
