"""Tables keep their values and types as frames, JSON records and wire records."""

import json
import math
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any

import pandas as pd
import pyarrow as pa
import pytest

from conveyor_sdk.carrier import RECORD_BYTES_MAX, key_hash
from conveyor_sdk.errors import CodecError
from conveyor_sdk.tables import ipc
from conveyor_sdk.tables.frames import Form, from_arrow, to_arrow
from conveyor_sdk.tables.json_rows import TableBuilder, to_records
from conveyor_sdk.tables.row_metadata import Columns, row_times
from conveyor_sdk.tables.wire_records import wire_records
from conveyor_sdk.values.codec import encode
from conveyor_sdk.wire import record_pb2
from conveyor_sdk.wire.tables_pb2 import TABLE_OUTPUT_BY_KEY, TABLE_OUTPUT_WHOLE

NOON = datetime(2024, 7, 1, 12, tzinfo=UTC)
MOMENTS = [NOON, NOON + timedelta(days=180, milliseconds=120)]
COLUMNS: list[tuple[pa.DataType, list[Any]]] = [
    (pa.int64(), [2**63 - 1, -1]),
    (pa.uint64(), [2**64 - 1]),
    (pa.float64(), [1.0, -0.0, 0.1, 1e300, 1e-7, -5.0]),
    (pa.bool_(), [True, False]),
    (pa.string(), ["", "é", 'a"b\\', "\n\x00"]),
    (pa.binary(), [b"\xff\x00", b""]),
    (pa.decimal128(38, 10), [Decimal("1234567890123456789012345678.0123456789"), Decimal(0)]),
    (pa.date32(), [date(2024, 2, 29)]),
    (pa.time64("us"), [time(1, 2), time(1, 2, 3, 4000)]),
    (pa.duration("us"), [timedelta(microseconds=-1), timedelta(days=99_999, microseconds=1)]),
    (pa.timestamp("s", "UTC"), [NOON]),
    (pa.timestamp("ms", "America/St_Johns"), MOMENTS),
    (pa.timestamp("ns", "Asia/Kolkata"), MOMENTS),
    (pa.timestamp("us"), MOMENTS),
    (pa.list_(pa.int64()), [[2**62 + 1, None], []]),
    (pa.list_(pa.float32(), 2), [[0.5, 2.0]]),
    (pa.struct([("a", pa.list_(pa.decimal128(4, 2)))]), [{"a": [Decimal("1.50")]}, {"a": None}]),
    (pa.map_(pa.int32(), pa.string()), [{1: "a"}, {}]),
    (pa.dictionary(pa.int8(), pa.string()), ["x", "y", "x"]),
    (pa.null(), []),
]
each_type = pytest.mark.parametrize(("kind", "values"), COLUMNS, ids=[str(c[0]) for c in COLUMNS])


def sliced(kind: pa.DataType, values: list[Any]) -> pa.Table:
    return pa.table({'a "b"': pa.array([*values[:1], None, *values, None], kind)}).slice(1)


def payloads(*rows: object) -> list[bytes]:
    return [json.dumps(row).encode() for row in rows]


@each_type
@pytest.mark.parametrize("copies", [1, 20], ids=["small", "large"])
def test_json_rows_have_the_forms_of_records_and_convert_back(
    kind: pa.DataType, values: list[Any], copies: int
) -> None:
    table = pa.concat_tables([sliced(kind, values)] * copies)
    rows = to_records(table, Columns())
    expected = [json.loads(encode(row)) for row in table.to_pylist(maps_as_pydicts="strict")]
    assert repr(list(map(json.loads, rows.payloads))) == repr(expected)
    built = TableBuilder(table.schema).build(rows.payloads)
    assert (rows.faults, built.faults) == ({}, {})
    assert built.table.schema == table.schema
    assert built.table.to_pylist() == table.to_pylist()


@each_type
@pytest.mark.parametrize("form", Form)
def test_frames_keep_values(kind: pa.DataType, values: list[Any], form: Form) -> None:
    if form is Form.POLARS and pa.types.is_map(kind):
        pytest.skip("Polars represents maps in its own way")
    table = sliced(kind, values)
    assert to_arrow(from_arrow(table, form)).to_pylist() == table.to_pylist()


def test_a_named_pandas_index_becomes_a_column() -> None:
    frame = pd.DataFrame({"k": ["a", "a", "b"], "n": [1, 2, 3]})
    assert to_arrow(frame.groupby("k").sum()).to_pydict() == {"k": ["a", "b"], "n": [3, 3]}
    assert to_arrow(frame[frame.n != 2]).column_names == ["k", "n"]


def test_nan_is_a_fault_of_its_row_and_survives_in_a_dead_letter() -> None:
    table = pa.table({"x": [1.0, math.nan, -math.inf]})
    rows = to_records(table, Columns())
    assert list(rows.faults) == [1, 2]
    assert "column 'x'" in rows.faults[1]
    assert repr(TableBuilder(table.schema).build(rows.payloads).table["x"].to_pylist()) == (
        "[1.0, nan, -inf]"
    )


@pytest.mark.parametrize("kind", [pa.timestamp("us", "UTC"), pa.timestamp("s"), pa.date64()])
def test_a_time_that_cannot_be_formatted_is_a_fault_of_its_row(kind: pa.DataType) -> None:
    rows = to_records(pa.table({"t": pa.array([0, 86_400_000 * 2**34], kind)}), Columns())
    assert list(rows.faults) == [1]


def test_event_times_need_a_time_zone_and_are_cut_to_microseconds() -> None:
    table = pa.table(
        {"text": ["2024-07-01T14:00:00.000000999+02:00"], "local": [NOON.replace(tzinfo=None)]}
    )
    assert row_times(table, "text").to_pylist() == [NOON]
    with pytest.raises(CodecError, match=r"column 'local' .* no time zone"):
        row_times(table, "local")


def test_an_inferred_schema_only_widens() -> None:
    builder = TableBuilder()
    first = builder.build(payloads({"n": "x", "junk": 1}, {"n": 1, "s": None}, {"n": 2}, [1]))
    assert first.table.schema == pa.schema({"n": pa.int64(), "s": pa.null()})
    assert list(first.kept) == [1, 2]
    assert "column 'n'" in first.faults[0]
    builder.build(payloads({"n": 1.5, "s": "a"}))
    last = builder.build(payloads({"n": 1}, {"n": True}, {"n": 2**60 + 1}))
    assert last.table.schema == pa.schema({"n": pa.float64(), "s": pa.string()})
    assert set(last.faults) == {1, 2}


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (pa.int64(), 1.5),
        (pa.int64(), True),
        (pa.int64(), "1"),
        (pa.int8(), 128),
        (pa.float32(), 1e300),
        (pa.decimal128(4, 2), 1.234),
        (pa.timestamp("s", "UTC"), "2024-01-01T00:00:00.5Z"),
        (pa.timestamp("us", "UTC"), "2024-01-01T00:00:00"),
        (pa.list_(pa.string()), "abc"),
        (pa.binary(), "not base64"),
    ],
)
def test_no_value_is_changed_to_fit(kind: pa.DataType, value: object) -> None:
    built = TableBuilder(pa.schema({"v": kind})).build(payloads({}, {"v": value}))
    assert list(built.kept) == [0]
    assert "column 'v'" in built.faults[1]


@pytest.mark.parametrize("key", [str, int, lambda n: bytes([n, 255]), Decimal, lambda n: None])
def test_buckets_agree_with_the_keys_of_json_rows(key: Any) -> None:
    table = pa.table({"k": [key(n % 50) for n in range(200)], "n": range(200), "t": [NOON] * 200})
    columns = Columns("k", "t")
    rows = [record_pb2.Record.FromString(one.others) for one in wire_records(table, columns, 0)]
    assert {row.event_time.ToDatetime(UTC) for row in rows} == {NOON}
    seen = []
    for one in wire_records(table, columns, TABLE_OUTPUT_BY_KEY):
        numbers = ipc.decode(one.payload)["n"].to_pylist()
        keys = [record_pb2.Record.FromString(one.others).key, *(rows[n].key for n in numbers)]
        assert len({key_hash(each) % 65536 % 24 for each in keys}) == 1
        assert numbers == sorted(numbers)
        seen += numbers
    assert sorted(seen) == list(range(200))


@pytest.mark.parametrize("output", [0, TABLE_OUTPUT_WHOLE])
@pytest.mark.parametrize("is_dictionary", [False, True])
def test_only_a_row_above_the_limit_cannot_be_sent(output: int, is_dictionary: bool) -> None:
    column = pa.array([f"{n:10000}" for n in range(500)] + ["x" * RECORD_BYTES_MAX, "y"])
    table = pa.table({"big": column.dictionary_encode() if is_dictionary else column})
    records = wire_records(table, Columns(), output)
    [fault] = [one.fault for one in records if one.fault]
    assert "column 'big'" in fault
    assert sum(one.rows or 1 for one in records if not one.fault) == 501
    assert all(one.size <= RECORD_BYTES_MAX for one in records if not one.fault)


def test_a_damaged_payload_is_rejected() -> None:
    payload = ipc.encode(pa.table({"s": ["abc", "defg"]}))
    for damaged in (b"", payload[:-20], payload.replace(b"\3\0\0\0\7", b"\3\0\0\1\7")):
        with pytest.raises(CodecError, match="not a valid Arrow"):
            ipc.decode(damaged)
