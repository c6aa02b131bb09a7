import hmac
import json
from datetime import UTC, date, datetime
from decimal import Decimal

import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import ValidationError

from conveyor_connectors import Policy, Stage
from conveyor_connectors.map.transform import Map
from conveyor_connectors.shared.casts import Cast
from conveyor_sdk import Record, Reject, sink, source
from conveyor_sdk.tables.row_metadata import lost_time
from conveyor_sdk.testing import run_pipeline, source_of

STAGE = Stage("default/test", "map", "map", Policy(), "", "")


def mapped(steps, payload, **metadata):
    from conveyor_connectors.map.records import RecordMapper

    data = payload if isinstance(payload, bytes) else json.dumps(payload).encode()
    return list(RecordMapper(Map(steps=steps).steps).apply(Record(data, **metadata)))


def tables(*parts, **options):
    @source(bounded=True, stable_offsets=True, **options)
    async def rows(resume):
        offset = 0
        for part in parts:
            yield part, offset
            offset += len(part) if isinstance(part, pa.Table) else 1

    return rows


ORDER = {"id": 1, "who": {"name": "Ada", "card": "4111222233334444"}, "No.": "7", "items": [3, 4]}


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ([{"select": ["No.", "who.name"]}], ['{"No.":"7","who":{"name":"Ada"}}']),
        (
            [{"drop": ["who.card", "who", "items", "x"], "missing": "ignore"}],
            ['{"id":1,"No.":"7"}'],
        ),
        (
            [{"rename": {"id": "No.", "No.": "id"}}, {"select": ["id"]}],
            ['{"id":"7"}'],
        ),
        ([{"filter": "cel: value.who.name == 'Bob'"}], []),
        (
            [{"select": ["id"]}, {"set": {"a.b": "cel: {'y': value.id + 1, 'x': null}", "c": "1"}}],
            ['{"id":1,"a":{"b":{"x":null,"y":2}},"c":"1"}'],
        ),
        (
            [{"mask": {"fields": ["who.card", "id"], "keepLast": "4"}}, {"select": ["id", "who"]}],
            ['{"id":"****","who":{"name":"Ada","card":"****4444"}}'],
        ),
        ([{"unnest": "items"}, {"select": ["items"]}], ['{"items":3}', '{"items":4}']),
    ],
)
def test_steps(steps, expected):
    assert [record.value.decode() for record in mapped(steps, ORDER)] == expected


@pytest.mark.parametrize(
    ("parse", "text", "expected"),
    [
        ({"format": "csv", "columns": ["a", "b"]}, b'007,"x,y"', {"a": "007", "b": "x,y"}),
        ({"format": "key-value"}, b'a=it\'s b="x y" c', {"a": "it's", "b": "x y", "c": None}),
        (
            {"format": "key-value"},
            rb'a=C:\x b="\"\\\n" c=""',
            {"a": r"C:\x", "b": r'"\\n', "c": ""},
        ),
        ({"format": "pattern", "pattern": r"(?P<a>\d+)(?P<b>x)?"}, b"n 12", {"a": "12", "b": None}),
        ({"format": "json", "field": "a"}, b'{"a": "[1]"}', {"a": [1]}),
    ],
)
def test_parse(parse, text, expected):
    (record,) = mapped([{"parse": parse}], text)
    assert json.loads(record.value) == expected


def test_untouched_numbers_keep_every_digit():
    payload = b'{"a":123456789012345678901234,"b":1.10,"c":0.1234567890123456789,"d":"\\u0000"'
    (record,) = mapped([{"filter": "cel: value.b > 1"}], payload + b"}")
    assert record.value == payload + b"}"


def test_metadata_and_column_types():
    steps = [
        {"cast": {"at": "time", "price": "decimal(12,8)"}},
        {"rename": {"price": "cost"}},
        {"key": "id"},
        {"eventTime": "at"},
        {"headers": {"size": "cel: record.type + (value.cost > 5 ? '-large' : '-small')"}},
        {"mask": {"fields": ["id"], "hashKey": "k"}},
    ]
    value = {"id": 42, "at": "2025-01-01T02:00:00+02:00", "price": "0.00000001"}
    headers = {"conveyor-columns": '{"id":"integer"}'}
    (record,) = mapped(steps, value, type="order", headers=headers)
    assert (record.key, record.event_time) == (b"42", datetime(2025, 1, 1, tzinfo=UTC))
    assert record.headers == {
        "size": "order-small",
        "conveyor-columns": '{"at":"timestamptz","cost":"decimal(12,8)"}',
    }
    hashed = hmac.digest(b"k", b"42", "sha256").hex()
    assert json.loads(record.value) == {
        "id": hashed,
        "at": "2025-01-01T00:00:00Z",
        "cost": "0.00000001",
    }


@pytest.mark.parametrize(
    ("step", "payload", "message"),
    [
        ({"drop": ["crad"]}, {"card": 1}, "no field 'crad'; the fields are card"),
        ({"filter": "cel: value.qty > 0"}, {"quantity": 1}, 'no field "qty"'),
        ({"filter": "cel: value.a > 0"}, {"a": "1"}, "cast the field first"),
        ({"filter": "cel: value.a > 0"}, {"a": None}, "a value is null"),
        ({"filter": "cel: value.a"}, {"a": 1}, "instead of true or false"),
        ({"set": {"b": "cel: value.a * 2"}}, {"a": 1.5}, r"double\(x\)"),
        ({"set": {"b": "cel: value.a"}}, {"a": "x\0y"}, "value.a contains a NUL"),
        ({"set": {"b": "cel: value.a"}}, {"a": 2**70}, "exceeds 64 bits"),
        ({"set": {"b": "cel: 1.0 / value.a"}}, {"a": 0.0}, "division by zero"),
        ({"rename": {"a": "b"}}, {"a": 1, "b": 2}, "'b' already exists"),
        ({"validate": '{"properties": {"a": {"minimum": 2}}}'}, {"a": 1}, "field 'a': 1 is less"),
        ({"set": {"b": "cel: value.a"}}, b'{"a":12345678901234567.89}', "more digits than"),
        ({"mask": ["a.card"], "missing": "ignore"}, {"a": [{"card": 1}]}, "leads into an array"),
        ({"parse": {"format": "key-value"}}, b'a="x', "not closed"),
        ({"drop": ["a"]}, b"plain text", "make parse the first step"),
    ],
)
def test_a_failure_names_its_cause(step, payload, message):
    with pytest.raises(Reject, match=message):
        mapped([step], payload)


@pytest.mark.parametrize(
    ("step", "message"),
    [
        ({"filter": "value.a > 0"}, 'write "cel: value.a > 0"'),
        ({"filter": "cel: a > 0"}, "write a field as value.NAME"),
        ({"drop": ["a"], "key": "b"}, "has drop and key"),
        ({"cast": {"a": "int"}}, "'int' is not one of"),
        ({"cast": {"a": "decimal(10"}}, "in quotes"),
        ({"parse": {"format": "pattern", "pattern": "(?P<a>x)(?=y)"}}, "not valid RE2"),
        ({"parse": {"format": "csv", "columns": ["a", "a"]}}, "the same name"),
        ({"validate": '{"$ref": "urn:other"}'}, "not a usable JSON Schema"),
    ],
)
def test_mistakes_are_found_by_validation(step, message):
    with pytest.raises(ValidationError, match=message):
        Map(steps=[step])


GERMAN = {"decimalSeparator": ",", "thousandsSeparator": "."}
BERLIN = {"type": "time", "timeZone": "Europe/Berlin"}


@pytest.mark.parametrize(
    ("cast", "value", "expected"),
    [
        ("integer", " 007 ", 7),
        ("integer", 3.0, 3),
        ("integer", "", None),
        ("integer", "9223372036854775807", 2**63 - 1),
        ({"type": "decimal(6,2)", **GERMAN}, "-1.234,5", Decimal("-1234.50")),
        ("decimal(38,0)", "9" * 38, Decimal("9" * 38)),
        ("flag", "No", False),
        ("text", 1.5, "1.5"),
        ({"type": "date", "format": "%d/%m/%Y"}, "01/02/2025", date(2025, 2, 1)),
        (BERLIN, "2025-07-01 12:00", datetime(2025, 7, 1, 10, tzinfo=UTC)),
        ({"type": "time", "format": "unix-ms"}, 1500, datetime(1970, 1, 1, 0, 0, 1, 500000, UTC)),
    ],
)
def test_casts(cast, value, expected):
    assert repr(Cast.model_validate(cast).convert(value)) == repr(expected)


@pytest.mark.parametrize(
    ("cast", "value", "message"),
    [
        ("integer", "1.5", "rounded"),
        ("integer", "0x10", "not a number"),
        ("integer", "1_000", "not a number"),
        ("integer", True, "not a number"),
        ("integer", str(2**63), "out of range"),
        ("float", "1,5", "set decimalSeparator"),
        ("float", "1e999", "out of range"),
        ({"type": "float", **GERMAN}, "1.5", "groups of three"),
        ("decimal(4,2)", "1.005", "rounded"),
        ("decimal(4,2)", "100", "out of range"),
        ("date", "01/02/2025", "give its format"),
        ("date", "2025-01-01T10:00", "time of day"),
        ("time", "2025-01-01T10:00", "set timeZone"),
        ("time", "2025-01-01T10:00:00.123456789Z", "finer than"),
        (BERLIN, 1701011201230, "unix or unix-ms"),
        (BERLIN, "2025-10-26 02:30", "skips or repeats"),
    ],
)
def test_a_cast_never_guesses_or_rounds(cast, value, message):
    with pytest.raises(ValueError, match=message):
        Cast.model_validate(cast).convert(value)


CELLS = st.sampled_from(["1", "2", "-3", "", "x", "1.5", None])


@given(st.lists(st.fixed_dictionaries({"a": CELLS, "b": CELLS}), min_size=1, max_size=30))
def test_tables_and_records_give_the_same_rows_and_dead_letters(rows):
    steps = [
        {"cast": {"a": "integer", "b": "decimal(5,1)"}},
        {"filter": "cel: value.a != null && value.a > 0"},
        {"set": {"c": "cel: double(value.a) * value.b", "d": "constant"}},
        {"rename": {"a": "n"}},
        {"mask": ["d"]},
    ]
    table = pa.Table.from_pylist(rows, pa.schema({"a": pa.string(), "b": pa.string()}))
    by_table = run_pipeline(tables(table, table), Map(steps=steps).build(STAGE))
    by_record = run_pipeline(source_of(rows * 2), Map(steps=steps).build(STAGE))
    assert json.loads(json.dumps(by_table.written, default=str)) == by_record.written
    assert len(by_table.dead_letters) == len(by_record.dead_letters)


def test_a_table_keeps_its_types_and_its_renamed_key():
    table = pa.table({"id": [7, 8], "price": [Decimal("1.10"), None], "tags": [["a"], []]})
    steps = [{"rename": {"id": "no"}}, {"filter": "cel: size(value.tags) > 0"}]
    received, keys = [], []

    @sink
    def take_table(rows: pa.Table) -> None:
        received.append(rows)

    @sink
    def take_record(record: Record) -> None:
        keys.append(record.key)

    for last in (take_table, take_record):
        run_pipeline(tables(table, key="id"), Map(steps=steps).build(STAGE), last)
    assert received == [table.rename_columns(["no", "price", "tags"])[:1]]
    assert keys == [b"7"]


def test_tables_and_records_can_alternate():
    parts = [{"a": "1"}, pa.table({"a": ["2", "3"]}), {"a": "4"}]
    run = run_pipeline(tables(*parts), Map(steps=[{"cast": {"a": "integer"}}]).build(STAGE))
    assert run.written == [{"a": number} for number in (1, 2, 3, 4)]


@pytest.mark.parametrize("last", [{"select": ["n"]}, {"mask": ["no"]}, {"drop": ["at"]}])
def test_the_key_and_event_time_of_a_row_outlive_their_columns(last):
    table = pa.table({"id": [7], "at": ["2025-01-01T00:00:00Z"], "n": [1]})
    steps, seen = [{"key": "id"}, {"eventTime": "at"}, {"rename": {"id": "no"}}, last], []

    @sink
    def take(record: Record) -> None:
        seen.append((record.key, record.event_time))

    run_pipeline(tables(table), Map(steps=steps).build(STAGE), take)
    assert seen == [(b"7", datetime(2025, 1, 1, tzinfo=UTC))]


def test_a_dropped_time_column_is_reported_downstream_after_a_rename():
    table = pa.table({"id": [7], "at": [datetime(2025, 1, 1, tzinfo=UTC)]})
    steps, seen = [{"rename": {"id": "no"}}, {"drop": ["at"]}], []

    @sink
    def take(rows: pa.Table) -> None:
        seen.append(lost_time(rows))

    run_pipeline(tables(table, key="id", event_time="at"), Map(steps=steps).build(STAGE), take)
    assert seen == ["map"]
