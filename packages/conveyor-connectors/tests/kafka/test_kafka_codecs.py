"""Avro and Protobuf as plain JSON. Expected bytes are from the specifications or from fastavro."""

import json
from datetime import UTC, date, datetime, time
from decimal import Decimal
from io import BytesIO
from uuid import UUID

import fastavro
import pytest

from conveyor_connectors.kafka.avro import AvroCodec
from conveyor_connectors.kafka.decoding import Decoder
from conveyor_connectors.kafka.protobuf import ProtobufCodec
from conveyor_sdk.values.json_text import dumps


def logical(base, name, /, **more):
    return {"type": base, "logicalType": name, **more}


def record(name="Row", **fields):
    listed = [{"name": field, "type": kind} for field, kind in fields.items()]
    return {"type": "record", "name": name, "fields": listed}


def avro(schema, *references):
    return AvroCodec(json.dumps(schema), {str(n): json.dumps(r) for n, r in enumerate(references)})


def as_json(codec, data):
    return json.loads(dumps(codec.decode(data)[0]))


PRICE = logical("bytes", "decimal", precision=38, scale=2)
MILLIS = logical("long", "timestamp-millis")
ID = "0b7e3f0c-5d1a-4c57-9d5e-2f6f1c9a8b70"
WIDE = "123456789012345678901234567890123456.70"
AVRO_CASES = {
    "note": (["null", "string"], "a\0é", "a\0é", "text"),
    "nothing": (["null", "long"], None, None, "integer"),
    "wide": ("long", 2**63 - 1, 2**63 - 1, "integer"),
    "price": (["null", PRICE], Decimal(WIDE), WIDE, "decimal(38,2)"),
    "debt": (
        logical("fixed", "decimal", name="D", size=4, precision=6, scale=3),
        Decimal("-0.001"),
        "-0.001",
        "decimal(6,3)",
    ),
    "day": (logical("int", "date"), date(1969, 12, 31), "1969-12-31", "date"),
    "at": (
        MILLIS,
        datetime(1960, 1, 2, 3, 4, 5, 6000, UTC),
        "1960-01-02T03:04:05.006000+00:00",
        "timestamptz",
    ),
    "local": (
        logical("long", "local-timestamp-micros"),
        datetime(2026, 3, 29, 2, 30),
        "2026-03-29T02:30:00",
        "timestamp",
    ),
    "clock": (logical("long", "time-micros"), time(23, 59, 59, 1), "23:59:59.000001", "time"),
    "id": (logical("string", "uuid"), UUID(ID), ID, "uuid"),
    "blob": ("bytes", b"\xff\0", "/wA=", "binary"),
    "either": (["string", "long"], 7, 7, "json"),
    "ratio": (["null", "float", "double"], ("double", 0.1), 0.1, "json"),
    "inner": (["null", record("Inner", n=["null", "int"])], {"n": 1}, {"n": 1}, "json"),
}


def test_avro_becomes_plain_json_and_the_same_bytes_again():
    schema = record(**{name: case[0] for name, case in AVRO_CASES.items()})
    stream, codec = BytesIO(), avro(schema)
    fastavro.schemaless_writer(stream, schema, {name: case[1] for name, case in AVRO_CASES.items()})
    data = stream.getvalue()
    row = as_json(codec, data)
    assert row == {name: case[2] for name, case in AVRO_CASES.items()}
    assert json.loads(codec.decode(data)[1]) == {name: one[3] for name, one in AVRO_CASES.items()}
    assert codec.encode(dumps(row)) == data


def test_an_avro_schema_may_be_a_union_of_references():
    codec = avro(["shop.A", "shop.B"], record("shop.A", a="int"), record("shop.B", b="shop.A"))
    assert as_json(codec, b"\x02\x06") == {"b": {"a": 3}}
    assert codec.encode(b'{"b": {"a": 3}}') == b"\x02\x06"


def test_a_json_number_reaches_an_avro_decimal_with_all_its_digits():
    codec = avro(record(price=PRICE))
    assert as_json(codec, codec.encode(b'{"price": %s}' % WIDE.encode())) == {"price": WIDE}


def test_missing_avro_fields_take_their_defaults_or_null():
    schema = record(a=["string", "null"], b="int")
    schema["fields"][1]["default"] = 5
    assert as_json(avro(schema), avro(schema).encode(b"{}")) == {"a": None, "b": 5}


@pytest.mark.parametrize(
    ("kind", "value", "problem"),
    [
        (PRICE, "1.005", "without rounding"),
        (logical("bytes", "decimal", precision=3, scale=2), "12.5", "decimal(3,2)"),
        ("int", 2**31, "the type int"),
        ("long", 1.5, "the type long"),
        ("long", True, "the type long"),
        ("float", 1e300, "the type float"),
        ("string", None, "the type string"),
        (["null", MILLIS], "2026-01-01T00:00:00", "with a UTC offset"),
        (MILLIS, "2026-01-01T00:00:00.000001Z", "no finer digits"),
        ({"type": "enum", "name": "E", "symbols": ["A"]}, "B", "the type E"),
        (record("Inner", a="int"), {"a": 1, "b": 2}, "v.b: the record Inner has no such field"),
        (record("Inner", a="int"), {}, "v.a: the field is missing"),
    ],
)
def test_a_value_that_avro_would_change_is_rejected_by_name(kind, value, problem):
    with pytest.raises(ValueError, match=r"^v") as raised:
        avro(record(v=kind)).encode(json.dumps({"v": value}).encode())
    assert problem in str(raised.value)


@pytest.mark.parametrize("data", [b"", b"\x06ab", b"\x02a!", b"\x02\xff", b"\xfe\xff\xff\xff\x0f"])
def test_truncated_or_overlong_avro_is_corrupt(data):
    with pytest.raises(ValueError, match=r"."):
        avro(record(text="string")).decode(data)


PROTO = """
syntax = "proto3";
package shop;
import "google/protobuf/timestamp.proto";
import "google/protobuf/duration.proto";
import "google/protobuf/wrappers.proto";
import "google/protobuf/struct.proto";
import "google/type/date.proto";
import "confluent/type/decimal.proto";
import "common/money.proto";
message First { int32 n = 1; }
message Order {
  map<int32, string> notes = 1;
  message Line { string sku = 1; }
  enum State { NEW = 0; PAID = 1; }
  int64 order_id = 2;
  State state = 3;
  optional string coupon = 4;
  google.protobuf.Timestamp at = 5;
  google.protobuf.Duration took = 6;
  google.protobuf.UInt64Value count = 7;
  google.type.Date day = 8;
  confluent.type.Decimal price = 9;
  repeated Line lines = 10;
  common.Money total = 11;
  bytes blob = 12;
  google.protobuf.Struct extra = 13;
  double ratio = 14;
}
"""
MONEY = {"common/money.proto": 'syntax = "proto3"; package common; message Money { sint64 c = 1; }'}


@pytest.fixture(scope="module")
def orders():
    return ProtobufCodec(PROTO, MONEY, "Order")


def test_message_indexes_select_the_type(orders):
    assert as_json(orders, b"\x00\x08\x96\x01") == {"n": 150}
    assert as_json(orders, b"\x02\x00\x08\x01") == {"n": 1}
    assert as_json(orders, b"\x04\x02\x00\x0a\x01x") == {"sku": "x"}  # The map is not counted.
    assert orders.encode(b'{"order_id": 1}') == b"\x02\x02\x10\x01"
    for corrupt in (b"", b"\x02\x08", b"\x00\x08"):
        with pytest.raises(ValueError, match=r"."):
            orders.decode(corrupt)


def test_protobuf_becomes_plain_json(orders):
    row = {
        "notes": {"2": "b", "10": "a"},
        "order_id": 2**63 - 1,
        "state": "PAID",
        "coupon": "",
        "at": "2026-01-31T12:00:00.000000001+00:00",
        "took": 1.5,
        "count": 2**64 - 1,
        "day": "2026-02-28",
        "price": "-12.50",
        "lines": [{"sku": "é"}],
        "total": {"c": -1},
        "blob": "/wA=",
        "extra": {"a": [1.5, None]},
        "ratio": 0.1,
    }
    data = orders.encode(dumps(row))
    assert as_json(orders, data) == row
    columns = json.loads(orders.decode(data)[1])
    assert [columns[one] for one in ("at", "count", "price", "lines", "state")] == [
        *("timestamptz", "decimal(20,0)", "decimal", "json", "text")
    ]
    empty = as_json(orders, b"\x02\x02")
    assert [empty[one] for one in ("order_id", "state", "coupon", "at")] == [0, "NEW", None, None]


@pytest.mark.parametrize(
    "row", [{"other": 1}, {"order_id": 1.5}, {"day": "soon"}, {"blob": "a b!"}, {"state": "LOST"}]
)
def test_a_value_that_does_not_fit_protobuf_is_rejected_by_name(orders, row):
    with pytest.raises(ValueError, match=next(iter(row))):
        orders.encode(dumps(row))


def test_a_reference_cannot_name_a_file_outside_the_compilers_directory(tmp_path):
    for name in (str(tmp_path / "a.proto"), "a/../../../a.proto"):
        with pytest.raises(ValueError, match="not a relative path"):
            ProtobufCodec(PROTO, {name: ""})
    assert not list(tmp_path.iterdir())


def test_json_is_validated_and_loses_a_schema_id():
    decoder = Decoder("json", None)
    wide = b'{"n": 123456789012345678901234567890.10}'
    assert decoder.decode(wide)[0] == decoder.decode(b"\0\0\0\0\x07" + wide)[0] == wide
    for corrupt in (b"", b"{", b"{} x", b'"\xff"', b"NaN", b"[" * 100_000):
        with pytest.raises(ValueError, match="is not JSON"):
            decoder.decode(corrupt)


def test_a_protobuf_struct_is_decoded_in_the_same_order_by_every_process():
    schema = """syntax = "proto3"; import "google/protobuf/struct.proto";
        message M { google.protobuf.Struct s = 1; }"""
    codec, names = ProtobufCodec(schema, {}), list("abcdefgh")
    payload = json.dumps({"s": {"inner": dict.fromkeys(reversed(names), 1)}}).encode()
    assert list(codec.decode(codec.encode(payload))[0]["s"]["inner"]) == names
