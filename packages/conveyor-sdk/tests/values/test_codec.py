"""Encoding and decoding of values and positions, and their errors."""

from __future__ import annotations

import contextlib
import sqlite3
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from http import HTTPStatus
from types import MappingProxyType
from typing import Any, Optional
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import BaseModel

from conveyor_sdk import CodecError, Record
from conveyor_sdk.carrier import OFFSET_MAX
from conveyor_sdk.positions.position import OpaquePositions, StableOffsets
from conveyor_sdk.record import other_fields, record_of, to_wire
from conveyor_sdk.testing import run_pipeline, source_of
from conveyor_sdk.values.codec import codec_for, decode_all, decode_json, encode
from conveyor_sdk.values.json_forms import depicted
from conveyor_sdk.wire import record_pb2

JSON = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=5,
)


@dataclass
class Order:
    quantity: int
    price: float = 1.0


@given(JSON.filter(lambda value: isinstance(value, dict | list | int | float)))
def test_json_values_come_back(value):
    """decode(encode(value)) == value for every JSON value."""
    assert decode_json(encode(value)) == value


@given(st.binary(max_size=40))
def test_payloads_that_are_not_json_are_refused_and_nothing_else_happens(payload):
    """Arbitrary bytes decode to a value or raise CodecError."""
    try:
        decode_json(payload)
    except CodecError as error:
        assert "not JSON" in str(error)


def test_bytes_and_text_are_left_alone():
    """Bytes and strings are payloads as they are, without JSON encoding."""
    assert encode(b"\xff") == b"\xff"
    assert encode("é") == "é".encode()
    assert codec_for(bytes)(b"\xff") == b"\xff"
    assert codec_for(str)("é".encode()) == "é"
    with pytest.raises(CodecError, match="not UTF-8"):
        codec_for(str)(b"\xff")


def test_dataclasses_are_json_objects():
    """Unknown and missing dataclass fields are rejected by name."""
    codec = codec_for(Order)
    assert codec(encode(Order(2, 3.5))) == Order(2, 3.5)
    assert encode([Order(1)]) == b'[{"quantity":1,"price":1.0}]'
    with pytest.raises(CodecError, match="colour"):
        codec(b'{"quantity":1,"colour":2}')
    with pytest.raises(CodecError, match="quantity"):
        codec(b"{}")
    with pytest.raises(CodecError, match="the payload is a list"):
        codec(b"[]")


@pytest.mark.parametrize(
    ("hint", "payload", "value"),
    [
        (dict, b'{"a":1}', {"a": 1}),
        (dict[str, Any], b"{}", {}),
        (Mapping[str, int], b'{"a":1}', {"a": 1}),
        (int, b"3", 3),
        (float, b"3", 3),
        (bool, b"true", True),
        (Any, b"null", None),
        (int | None, b"null", None),
        (Optional[int], b" 3 ", 3),  # noqa: UP045
    ],
)
def test_hints_choose_the_value(hint, payload, value):
    assert codec_for(hint)(payload) == value


@pytest.mark.parametrize(("hint", "payload"), [(dict, b"[]"), (int, b"true"), (int, b"1.5")])
def test_other_types_than_hinted_are_refused(hint, payload):
    """JSON of another type does not reach the handler."""
    with pytest.raises(CodecError, match="the handler expects"):
        codec_for(hint)(payload)


@pytest.mark.parametrize("value", [None, float("nan"), {"a": object()}, object()])
def test_values_without_a_payload_are_refused(value):
    """None, NaN and arbitrary objects cannot be encoded."""
    with pytest.raises(CodecError):
        encode(value)


def test_nan_in_a_payload_is_refused():
    """Decoding rejects NaN, as encoding does."""
    with pytest.raises(CodecError, match="NaN is not a JSON value"):
        decode_json(b"[NaN]")


def test_endless_nesting_is_refused():
    """Deep nesting raises CodecError instead of crashing."""
    with pytest.raises(CodecError):
        decode_json(b"[" * 100_000)
    deep: list[Any] = []
    for _ in range(100_000):
        deep = [deep]
    with pytest.raises(CodecError):
        encode(deep)


def test_a_kind_of_bytes_is_its_bytes():
    """A subclass of bytes is encoded as plain bytes."""
    kind = type("Kind", (bytes,), {})
    assert type(encode(kind(b"a"))) is bytes
    assert run_pipeline(source_of([kind(b"a"), bytearray(b"b")])).written == [b"a", b"b"]


def test_records_carry_their_metadata():
    """Metadata survives a round trip, and the event time keeps its instant."""
    moment = datetime(2013, 1, 1, 12, tzinfo=timezone(timedelta(hours=-5)))
    record = Record({"a": 1}, key=b"k", type="t", headers={"h": "v"}, event_time=moment)
    assert to_wire(record).SerializeToString() == b'\n\x07{"a":1}' + other_fields(record)
    back = record_of(b'{"a":1}', other_fields(record), decode_json)
    assert back == Record(
        {"a": 1}, key=b"k", type="t", headers={"h": "v"}, event_time=moment.astimezone(UTC)
    )
    assert record.to("errors").route == "errors"
    assert record_of(b"1", b"", decode_json) == Record(1)
    with pytest.raises(ValueError, match="has no time zone"):
        Record(1, event_time=datetime(2013, 1, 1))
    bad = record_pb2.Record()
    bad.event_time.seconds = 2**62
    with pytest.raises(CodecError, match="out of range"):
        record_of(b"1", bad.SerializeToString(), decode_json)


@given(
    st.one_of(
        st.binary(max_size=100), st.integers(), st.text(max_size=50), st.lists(JSON, max_size=3)
    )
)
def test_opaque_positions_come_back_as_they_were(position):
    """A source gets back exactly what it yielded, type included."""
    positions = OpaquePositions()
    try:
        data = positions.encode(position)
    except CodecError as error:
        assert "bytes; the maximum is 1024" in str(error)
    else:
        assert 0 < len(data) <= 1024
        assert positions.decode(data) == position


def test_positions_have_bounds():
    """None, oversized positions and foreign bytes are rejected."""
    positions = OpaquePositions()
    with pytest.raises(CodecError, match="None is not a valid position"):
        positions.encode(None)
    with pytest.raises(CodecError, match="1025 bytes; the maximum is 1024"):
        positions.encode(bytes(1024))
    for foreign in (b"\x00\x00", b"j[1,2]", b"j1"):
        with pytest.raises(CodecError, match="not written by this SDK"):
            positions.decode(foreign)


@given(st.integers(0, OFFSET_MAX))
def test_a_stable_offset_travels_as_the_next_one(offset):
    """An offset is stored as its successor in 8 big-endian bytes, so positions sort."""
    stable = StableOffsets()
    data = stable.encode(offset)
    assert len(data) == 8
    assert stable.decode(data) == offset + 1
    assert stable.encode(min(offset + 1, OFFSET_MAX)) >= data


@pytest.mark.parametrize("position", [-1, OFFSET_MAX + 1, 1.0, "1", True, None, b"1"])
def test_offsets_are_integers(position):
    """With `stable_offsets`, any position but an integer in range is rejected."""
    with pytest.raises(CodecError, match="an integer from 0 to"):
        StableOffsets().encode(position)


def test_a_foreign_stable_position_is_refused():
    """A position committed before `stable_offsets` was enabled is rejected with the cause."""
    with pytest.raises(CodecError, match="switched on after"):
        StableOffsets().decode(b"j[1]")


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        (float("nan"), "nan is not a JSON value"),
        ({"lines": [{"price": 1.0}, {"price": -float("inf")}]}, "lines[1].price: -inf is not a"),
        ({"order": Order(1, float("nan"))}, "order.price: nan is not a JSON value"),
        ({"name": {"first": "\udcff"}}, "name.first: '\\udcff' contains an unpaired surrogate"),
        ({"a": {(1, 2): 3}}, "a: the key (1, 2) is a tuple; JSON keys must be strings"),
        ([1, [object()]], "[1][0]: an object is not a JSON value"),
        ({"n": 10**5000}, "n: an integer of 16610 bits has too many digits"),
    ],
)
def test_the_field_that_has_no_form_is_named(value, reason):
    """The error gives the path of the unencodable field at any depth."""
    with pytest.raises(CodecError) as raised:
        encode(value)
    assert str(raised.value).startswith(reason)


def test_a_value_in_itself_is_refused():
    """A self-referential value is rejected."""
    endless: dict[str, Any] = {}
    endless["next"] = [endless]
    with pytest.raises(CodecError, match=r"^next\[0\]: the value contains itself"):
        encode(endless)


class Colour(Enum):
    RED = "red"


class Invoice(BaseModel):
    number: int
    due: date


@pytest.mark.parametrize(
    ("value", "payload"),
    [
        (datetime(2024, 5, 1, 12, tzinfo=UTC), '"2024-05-01T12:00:00+00:00"'),
        ({"at": datetime(2024, 5, 1, 12)}, '{"at":"2024-05-01T12:00:00"}'),
        ([date(2024, 5, 1), time(7, 30)], '["2024-05-01","07:30:00"]'),
        ([timedelta(minutes=1, milliseconds=500)], "[60.5]"),
        ([Decimal("1.50"), UUID(int=1)], '["1.50","00000000-0000-0000-0000-000000000001"]'),
        ([Colour.RED, HTTPStatus.OK], '["red",200]'),
        ([(1, 2), {3, 1, 2}, frozenset({"b", "a"})], '[[1,2],[1,2,3],["a","b"]]'),
        ([{"b", 1}], '[["b",1]]'),
        ({"raw": b"\xff\x00", "view": memoryview(b"a")}, '{"raw":"/wA=","view":"YQ=="}'),
        ([Order(1, Decimal("0.1"))], '[{"quantity":1,"price":"0.1"}]'),
        (Invoice(number=1, due=date(2024, 5, 1)), '{"number":1,"due":"2024-05-01"}'),
        (MappingProxyType({"a": 1}), '{"a":1}'),
    ],
)
def test_what_people_yield_has_a_form(value, payload):
    """Common Python types have their documented JSON forms."""
    assert encode(value).decode() == payload


def test_whole_buffers_are_payloads_like_bytes():
    """bytearray and memoryview, which database drivers return, are encoded like bytes."""
    assert encode(bytearray(b"\xff")) == encode(memoryview(b"\xff")) == b"\xff"


def test_rows_of_a_database_are_objects():
    """A `sqlite3.Row` is encoded as a JSON object."""
    with contextlib.closing(sqlite3.connect(":memory:")) as connection:
        connection.row_factory = sqlite3.Row
        row = connection.execute("select 1 as id, 'Ada' as name").fetchone()
    assert encode(row) == b'{"id":1,"name":"Ada"}'


class Shy:
    def __repr__(self):
        raise RuntimeError("not me")


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ({"id": 7, "raw": bytes(10**7)}, "{'id': 7, 'raw': b'"),
        (Order(1, [10**5000]), "Order(quantity=1, price=[an integer of 16610 bits])"),
        (Record({"t": 1}, key="a"), "Record(value={'t': 1}, key=b'a', type=''"),
        ([Shy()], "[<Shy instance at"),
        ([["x" * 10**6] * 20] * 20, "[['xxx"),
    ],
)
def test_any_value_can_be_shown_in_a_few_words(value, text):
    """Any value, however large or broken, has a short description for its dead letter."""
    shown = depicted(value)
    assert shown.startswith(text)
    assert len(shown) <= 1000


@given(
    hint=st.sampled_from([bytes, str, dict, float, Any]),
    payloads=st.lists(
        JSON.filter(lambda value: value is not None).map(encode)
        | st.sampled_from([b"", b"\xff", b"NaN", b"1,2", b"[1", b"1" * 25]),
        max_size=4,
    ),
)
def test_payloads_read_at_once_are_what_each_is_alone(hint: object, payloads: list[bytes]) -> None:
    """Batch decoding equals single decoding, and returns None if any payload is invalid."""
    codec = codec_for(hint)
    assert codec is not None
    try:
        each = [codec(payload) for payload in payloads]
    except CodecError:
        each = None
    assert repr(decode_all(codec, payloads)) == repr(each)
