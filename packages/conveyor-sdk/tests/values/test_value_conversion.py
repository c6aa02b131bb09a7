"""A type hint converts a value or rejects it, and supported values survive a hop."""

import collections
import dataclasses
import enum
import logging
from collections.abc import Sequence
from dataclasses import InitVar, dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import Path
from typing import (
    Annotated,
    Any,
    Generic,
    Literal,
    NamedTuple,
    NewType,
    NotRequired,
    TypedDict,
    TypeVar,
)
from uuid import UUID

import numpy as np
import pydantic
import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st
from pydantic import AliasChoices, AliasPath, BaseModel, ConfigDict, Field
from pydantic.alias_generators import to_camel

from conveyor_sdk import CodecError, transform
from conveyor_sdk.testing import run_pipeline, source_of
from conveyor_sdk.values.codec import codec_for, encode
from conveyor_sdk.values.typed_values import Misfit, maker_for

T = TypeVar("T")
UserId = NewType("UserId", int)
DIGITS = "12345678901234567890.123456789"


class Level(enum.IntEnum):
    LOW = 1
    HIGH = 2


class Side(enum.StrEnum):
    BUY = "buy"
    FIRST = "1"


class Rate(enum.Enum):
    FULL = Decimal("0.19")


class Point(NamedTuple):
    x: int
    day: date


class Stock(TypedDict):
    count: int
    price: NotRequired[Decimal]


@dataclass
class Box(Generic[T]):
    item: T


@dataclass
class PriceBox(Box[Decimal]):
    pass


@dataclass
class Created:
    kind: Literal["created"]
    id: int


@dataclass
class Deleted:
    kind: Literal["deleted"]
    id: int


class Price(BaseModel):
    amount: Decimal
    ratio: float = 0.0
    extra: Any = None


class Camel(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel, extra="forbid")
    order_id: int
    unit_price: Decimal = Decimal(0)

    @pydantic.computed_field
    def doubled(self) -> Decimal:
        return 2 * self.unit_price


class Crossed(BaseModel):
    id: int = Field(alias="key")
    external_id: int = Field(alias="id")


class Varied(BaseModel):
    model_config = ConfigDict(serialize_by_alias=True)
    one: int = Field(0, validation_alias="in", serialization_alias="out")
    two: int = Field(0, validation_alias=AliasChoices("a", "b"))
    three: int = Field(0, validation_alias=AliasPath("deep", 0))
    inner: list[Camel] = []


class Strict(BaseModel):
    model_config = ConfigDict(strict=True)
    day: date


@pydantic.dataclasses.dataclass
class Checked:
    order_id: int = Field(0, alias="orderId")
    raw: bytes = b""


def decode_field(hint, text):
    holder = dataclasses.make_dataclass("Row", [("id", int), ("it", hint)])
    return codec_for(holder)(f'{{"id":1,"it":{text}}}'.encode()).it


@pytest.mark.parametrize(
    ("hint", "text", "expected"),
    [
        (int, '"3"', 3),
        (int, '" 007"', 7),
        (int, '"-3.0"', -3),
        (int, "3.0", 3),
        (int, "9007199254740993.0", 9007199254740993),
        (float, '"1.5"', 1.5),
        (float, "3", 3.0),
        (bool, '"false"', False),
        (bool, '"Yes"', True),
        (bool, "0", False),
        (str, "10115", "10115"),
        (str, "1.10", "1.10"),
        (str, "0.0000001", "0.0000001"),
        (Decimal, "1.10", Decimal("1.10")),
        (Decimal, DIGITS, Decimal(DIGITS)),
        (timedelta, '"PT1H"', timedelta(hours=1)),
        (timedelta, '"1.5"', timedelta(seconds=1.5)),
        (int | None, '""', None),
        (date | None, '""', None),
        (str | None, '""', ""),
        (UserId, '"3"', 3),
        (Annotated[int, "pieces"], '"3"', 3),
        (Literal[1, 2], '"2"', 2),
        (Level, '"2"', Level.HIGH),
        (Rate, '"0.19"', Rate.FULL),
        (Path, '"a/b"', Path("a/b")),
        (list[int], '["1",2]', [1, 2]),
        (Sequence[Decimal], "[1.50]", [Decimal("1.50")]),
        (tuple[int], '["1"]', (1,)),
        (dict[int, bool], '{"1":"no"}', {1: False}),
        (collections.Counter[str], '{"a":2}', collections.Counter(a=2)),
        (collections.Counter[str], '{"a":"1"}', collections.Counter(a=1)),
        (collections.Counter[str], '{"a":0.5}', collections.Counter(a=0.5)),
        (date, '"20240501"', date(2024, 5, 1)),
        (datetime, '"20240501T1230"', datetime.fromisoformat("2024-05-01T12:30")),
        (time, '"123005"', time(12, 30, 5)),
        (np.datetime64, '"20240501"', np.datetime64("2024-05-01")),
        (Decimal, '"NaN"', Decimal("NaN")),
        (Decimal, '"-Infinity"', Decimal("-Infinity")),
        (Point, '{"x":"1","day":"2024-05-01"}', Point(1, date(2024, 5, 1))),
        (Stock, '{"count":"1","price":1.0,"x":0.5}', dict(count=1, price=Decimal("1.0"), x=0.5)),  # noqa: C408
        (Box[int], '{"item":"1"}', Box(1)),
        (PriceBox, '{"item":1.10}', PriceBox(Decimal("1.10"))),
        (tuple[Decimal, Any, dict], '[1.0,0.5,{"a":[0.5]}]', (Decimal("1.0"), 0.5, {"a": [0.5]})),
        (int | str, '"3"', "3"),
        (int | float, '"3.5"', 3.5),
        (int | Decimal, "1.10", Decimal("1.10")),
        (datetime | date, '"2024-05-01"', date(2024, 5, 1)),
        (Created | Deleted, '{"kind":"deleted","id":"1"}', Deleted("deleted", 1)),
        (Created | Deleted, '{"kind":"deleted","id":null}', Deleted("deleted", None)),
        (Price, f'{{"amount":{DIGITS},"extra":[0.5]}}', Price(amount=DIGITS, extra=[0.5])),
        (Camel, '{"orderId":1,"unitPrice":1.10}', Camel(orderId=1, unitPrice="1.10")),
        (Crossed, '{"key":1,"id":2}', Crossed(key=1, id=2)),
        (pydantic.AnyUrl, '"s3://a/b"', pydantic.AnyUrl("s3://a/b")),
    ],
)
def test_a_field_is_converted(hint, text, expected):
    assert repr(decode_field(hint, text)) == repr(expected)


@pytest.mark.parametrize(("hint", "seen"), [(bool, True), (str, "true"), (Any, "true")])
def test_post_init_gets_the_converted_field(hint, seen):
    @dataclass
    class Order:
        cancelled: hint

        def __post_init__(self):
            self.seen = self.cancelled

    assert codec_for(Order)(b'{"cancelled":"true"}').seen == seen


@pytest.mark.parametrize(
    ("hint", "text", "reason"),
    [
        (int, '"abc"', "it: 'abc' is not an int"),
        (int, "3.5", "it: 3.5 is not an int"),
        (int, "true", "it: True is not an int"),
        (int, '"1.000"', "it: '1.000' is not an int"),
        (int, '""', "it: '' is not an int"),
        (int, "1e999999999", "is not an int"),
        (float, '"nan"', "it: 'nan' is not a float"),
        (float, '"1,5"', "it: '1,5' is not a float"),
        (datetime, '"1701011200123"', "it: '1701011200123' is not a datetime"),
        (datetime, '"1701011200123.5"', "is not a datetime"),
        (date, '"1701011200"', "it: '1701011200' is not a date"),
        (time, '"1701011200"', "is not a time"),
        (np.datetime64, '"1701011200123"', "is not a datetime64"),
        (collections.Counter[str], '{"a":"x"}', "it.a: 'x'"),
        (bool, "2", "it: 2 is not a bool"),
        (bool, '"maybe"', "it: 'maybe' is not a bool"),
        (str, "[1]", "it: [1] is not a str"),
        (UUID, "7", "it: 7 is not"),
        (timedelta, "true", "it: True is not a timedelta"),
        (Literal["a", "b"], '"c"', "it: 'c' is not one of 'a', 'b'"),
        (list, '"ab"', "it: 'ab' is not an array"),
        (dict, "[]", "it: [] is not an object"),
        (list[int], '[1,"x"]', "it[1]: 'x' is not an int"),
        (dict[int, str], '{"1":"a","01":"b"}', "it: two of the keys"),
        (Stock, '{"count":"x"}', "it.count: 'x' is not an int"),
        (Box[int], "{}", "it: Box.__init__() missing 1 required positional argument: 'item'"),
        (int | date, '"x"', "it: 'x' fits none of date, int"),
        (Box[Decimal] | PriceBox, '{"item":"1"}', "give each class a Literal field"),
        (complex, '"1j"', "it: '1j' cannot be converted to complex"),
    ],
)
def test_a_field_that_does_not_fit_is_rejected_by_name(hint, text, reason):
    with pytest.raises(CodecError) as raised:
        decode_field(hint, text)
    assert reason in str(raised.value)


def test_a_bad_field_makes_a_dead_letter_of_its_record_only():
    @dataclass(kw_only=True)
    class Row:
        quantity: int
        cancelled: bool = False

    @transform
    def doubled(row: Row):
        return [row.quantity * 2, row.cancelled]

    rows = [{"quantity": "3", "cancelled": "false"}, {"quantity": "abc"}, {"quantity": 1}]
    run = run_pipeline(source_of(rows), doubled)
    assert run.written == [[6, False], [2, False]]
    (letter,) = run.dead_letters
    assert "quantity: 'abc' is not an int" in letter.reason


def test_null_in_a_required_field_passes_with_one_warning(caplog):
    @dataclass
    class Parcel:
        weight: int
        note: str | None

    codec = codec_for(Parcel)
    with caplog.at_level(logging.WARNING):
        for _ in range(3):
            assert codec(b'{"weight":null,"note":null}') == Parcel(None, None)
    (warning,) = caplog.messages
    assert "Parcel.weight is null" in warning


def test_a_class_that_converts_its_own_fields_still_does():
    @dataclass
    class Signal:
        value: complex
        scale: InitVar[int]
        total: complex = field(init=False)

        def __post_init__(self, scale):
            self.total = complex(self.value) * scale

    assert codec_for(Signal)(b'{"value":"2j","scale":"3"}').total == 6j


def test_a_maker_converts_parsed_json_without_changing_it():
    assert maker_for(Any) is None
    stored = {"item": 1.5}
    assert maker_for(Box[Decimal])(stored) == Box(Decimal("1.5"))
    assert type(stored["item"]) is float
    with pytest.raises(Misfit, match=r"^item: 1\.5 is not an int"):
        maker_for(Box[int])(stored)


@pytest.mark.parametrize(
    "value",
    [
        Camel(orderId=1, unitPrice="1.10"),
        Crossed(key=1, id=2),
        Varied(**{"in": 1, "b": 2, "deep": [3], "inner": [{"orderId": 4, "unitPrice": 5}]}),
        Strict(day=date(2024, 5, 1)),
        Checked(orderId=7, raw=b"\xff"),
        Side.BUY,
        Side.FIRST,
        timedelta.max,
    ],
)
def test_a_whole_value_survives_a_hop(value):
    assert codec_for(type(value))(encode(value)) == value


@pytest.mark.parametrize("text", ["tea", "1e5", " 12", "true", '{"a": 1}'])
def test_a_whole_optional_string_is_the_text_of_the_payload(text):
    assert codec_for(str | None)(encode(text)) == text


ZONES = st.sampled_from([None, UTC, timezone(timedelta(hours=-5, minutes=-30))])
KEYS = {
    int: st.integers(),
    bool: st.booleans(),
    str: st.text(),
    date: st.dates(),
    UUID: st.uuids(),
    Level: st.sampled_from(Level),
    Side: st.sampled_from(Side),
    Decimal: st.decimals(allow_nan=False),
    datetime: st.datetimes(timezones=ZONES).map(lambda one: one.replace(fold=0)),
    bytes: st.binary(),
}
LEAVES = {
    **KEYS,
    float: st.floats(),
    time: st.times(timezones=ZONES).map(lambda one: one.replace(fold=0)),
    timedelta: st.timedeltas(),
    IPv4Address: st.ip_addresses(v=4),
    Point: st.builds(Point, st.integers(), st.dates()),
    Camel: st.builds(Camel, orderId=st.integers(), unitPrice=st.decimals(-9, 9, places=20)),
    Literal["a", 1]: st.sampled_from(["a", 1]),
    Created | Deleted: st.builds(Created) | st.builds(Deleted),
}


def containers(first, second, key):
    """Return pairs of a hint and a strategy that contain the given pairs."""
    (hint, values), (other, others) = first, second
    pair = dataclasses.make_dataclass("Pair", [("left", hint), ("right", other)])
    return st.sampled_from(
        [
            (list[hint], st.lists(values, max_size=3)),
            (tuple[hint, ...], st.lists(values, max_size=3).map(tuple)),
            (tuple[hint, other], st.tuples(values, others)),
            (collections.deque[hint], st.lists(values, max_size=3).map(collections.deque)),
            (frozenset[key], st.frozensets(KEYS[key], max_size=1)),
            (dict[key, hint], st.dictionaries(KEYS[key], values, max_size=3)),
            (hint | None, values | st.none()),
            (pair, st.builds(pair, values, others)),
        ]
    )


HINTS = st.recursive(
    st.sampled_from(list(LEAVES.items())),
    lambda inner: st.tuples(inner, inner, st.sampled_from(list(KEYS))).flatmap(
        lambda parts: containers(*parts)
    ),
    max_leaves=5,
)


@pytest.mark.long
@seed(1)
@settings(max_examples=150)
@given(HINTS, st.data())
def test_any_supported_value_survives_a_hop_or_is_rejected_by_name(typed, data):
    hint, values = typed
    value = Box(data.draw(values))
    try:
        payload = encode(value)
    except CodecError as error:
        assert str(error).startswith("item")
        assert str(error).endswith(("nan is not a JSON value", "inf is not a JSON value"))
    else:
        assert repr(codec_for(Box[hint])(payload)) == repr(value)


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(-1e300, 1e300) | st.text("01.-eP:a"),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.text("1x"), inner, max_size=2),
    max_leaves=4,
)


@pytest.mark.long
@seed(1)
@settings(max_examples=150)
@given(HINTS, JSON)
def test_any_json_is_converted_or_rejected_by_name(typed, value):
    codec = codec_for(Box[typed[0]])
    try:
        made = codec(encode({"item": value}))
    except CodecError as error:
        assert "Box: item" in str(error)
    else:
        assert codec(encode(made)) == made
