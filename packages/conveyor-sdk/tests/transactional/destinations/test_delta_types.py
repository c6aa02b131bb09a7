"""Values in Delta tables: the types of new columns, and what typed columns accept and reject.

Tables are read without deltalake: the schema from the JSON log, and the rows with DuckDB.
"""

import dataclasses
import enum
import json
import math
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID

import duckdb
import numpy as np
import pandas as pd
import pyarrow as pa
import pydantic
import pytest
from deltalake import DeltaTable, Field, Schema, write_deltalake
from hypothesis import given, settings
from hypothesis import strategies as st

from conveyor_sdk import DefinitionError, Reject, sink
from conveyor_sdk.databases import DeltaDatabase, Rows
from conveyor_sdk.destinations.delta import scalars as delta_scalars
from conveyor_sdk.testing import run_pipeline, source_of
from conveyor_sdk.values import json_text

AT = datetime(2026, 1, 2, 3, 4, 5, 678901, tzinfo=timezone(timedelta(hours=2)))
NAIVE = AT.replace(tzinfo=None)
MONEY, ZONED, LOCAL = pa.decimal128(12, 2), pa.timestamp("us", "UTC"), pa.timestamp("us")


def actions(table, kind):
    files = sorted(Path(table).glob("_delta_log/*.json"))
    lines = [json.loads(line) for file in files for line in file.read_text().splitlines()]
    return [line[kind] for line in lines if kind in line]


def fields(table):
    schema = json.loads(actions(table, "metaData")[-1]["schemaString"])
    return {one["name"]: one for one in schema["fields"]}


def types(table):
    def shown(kind):
        if isinstance(kind, str):
            return kind
        if kind["type"] == "struct":
            return {one["name"]: shown(one["type"]) for one in kind["fields"]}
        if kind["type"] == "map":
            return (shown(kind["keyType"]), shown(kind["valueType"]))
        return [shown(kind["elementType"])]

    return {name: shown(one["type"]) for name, one in fields(table).items()}


def stored(table):
    files = [str(table / one["path"]) for one in actions(table, "add")]
    with duckdb.connect(config={"autoinstall_known_extensions": False}) as reader:
        found = reader.sql(f"FROM read_parquet({files}, union_by_name = true)")
        return pa.table(found).to_pylist(maps_as_pydicts="strict")


def write(table, rows, batch=1, **options):
    """Write each row in a handler of its own, and return the reasons of the dead letters."""

    @sink(database=DeltaDatabase(table, **options))
    def save(index: int, db: Rows) -> None:
        db.write(rows[index])

    run = run_pipeline(source_of(range(len(rows))), save, batch=batch, attempts=1)
    return [letter.reason for letter in run.dead_letters]


def fitted(kind, value):
    rows = Rows(pa, [pa.field("c", kind)])
    rows.write({"c": value})
    return rows.whole().to_pylist()[0]["c"]


class Status(enum.Enum):
    PAID = "paid"


@dataclasses.dataclass
class Line:
    quantity: int
    discount: float | None = None


@dataclasses.dataclass
class Order:
    amount: Decimal
    at: datetime
    local: datetime
    day: date
    blob: bytes
    status: Status
    lines: list[Line]
    counts: dict[str, int]
    tags: list[str]
    weight: float
    note: str | None = None


ORDER = Order(Decimal("1.25"), AT, NAIVE, AT.date(), b"ab", Status.PAID, [Line(2)], {"a": 1}, [], 3)
MODEL = pydantic.create_model("Model", **{one.name: one.type for one in dataclasses.fields(Order)})


@pytest.mark.parametrize("hint", [Order, MODEL])
def test_a_typed_record_creates_typed_columns(tmp_path, hint):
    def save(order, db):
        db.write(order)

    save.__annotations__["order"] = hint
    record = ORDER if hint is Order else MODEL(**dataclasses.asdict(ORDER))
    run = run_pipeline(source_of([record]), sink(database=DeltaDatabase(tmp_path))(save))
    assert not run.dead_letters
    assert types(tmp_path) == {
        "amount": "decimal(38,18)",
        "at": "timestamp",
        "local": "timestamp_ntz",
        "day": "date",
        "blob": "binary",
        "status": "string",
        "lines": [{"quantity": "long", "discount": "double"}],
        "counts": ("string", "long"),
        "tags": ["string"],
        "weight": "double",
        "note": "string",
    }
    assert stored(tmp_path) == [{**dataclasses.asdict(ORDER), "status": "paid"}]


def test_other_values_get_the_type_of_their_json_form(tmp_path):
    class Point(NamedTuple):
        x: float
        y: float

    class Login(pydantic.BaseModel):
        url: pydantic.AnyUrl
        password: pydantic.SecretStr

    row = {
        "id": UUID(int=1),
        "opens": time(9, 30),
        "took": timedelta(seconds=1.5),
        "count": np.int32(7),
        "seen": pd.Timestamp(AT),
        "point": Point(1, 2),
        "login": Login(url="https://example.com/a", password="hidden"),
        "set": {2, 1},
    }
    assert not write(tmp_path, [row])
    assert stored(tmp_path) == [
        {
            "id": str(UUID(int=1)),
            "opens": "09:30:00",
            "took": 1.5,
            "count": 7,
            "seen": AT,
            "point": {"x": 1.0, "y": 2.0},
            "login": {"url": "https://example.com/a", "password": "**********"},
            "set": [1, 2],
        }
    ]


@pytest.mark.parametrize("exists", [True, False])
def test_typed_columns_accept_records_as_they_arrive(tmp_path, exists):
    schema = pa.schema(
        {
            "amount": MONEY,
            "at": ZONED,
            "local": LOCAL,
            "day": pa.date32(),
            "blob": pa.binary(),
            "prices": pa.map_(pa.int32(), MONEY),
            "lines": pa.list_(pa.struct({"due": pa.date32()})),
        }
    )
    row = {
        "amount": Decimal("1.25"),
        "at": AT,
        "local": NAIVE,
        "day": AT.date(),
        "blob": b"\x00\xff",
        "prices": {1: Decimal("0.10"), 2: None},
        "lines": [{"due": AT.date()}, None, {"due": None}],
    }
    if exists:
        DeltaTable.create(tmp_path, schema)
    sent = json.loads(json_text.dumps(row))
    assert not write(tmp_path, [sent, row], schema=None if exists else schema)
    assert stored(tmp_path) == [row, row]
    assert types(tmp_path)["amount"] == "decimal(12,2)"


def test_the_string_columns_of_earlier_releases_accept_typed_values(tmp_path):
    row = {"amount": Decimal("1.250"), "at": AT, "day": AT.date(), "blob": b"\x00\xff"}
    sent = json.loads(json_text.dumps(row))
    write_deltalake(tmp_path, pa.Table.from_pylist([sent]))
    assert not write(tmp_path, [sent, row])
    assert stored(tmp_path) == [sent] * 3
    assert set(types(tmp_path).values()) == {"string"}


@pytest.mark.parametrize("batch", [1, 10])
def test_nested_nulls_are_written_and_typed_later(tmp_path, batch, caplog):
    rows = [
        {"id": 0, "a": {"b": {"c": None}}, "l": [{"x": None}], "e": {}, "never": [None]},
        {"id": 1, "a": {"b": {"c": 1}, "d": None}, "l": [None, {"x": [1, None]}]},
        {"id": 2, "a": {"b": None, "d": "x"}, "l": [{"y": True}]},
    ]
    assert not write(tmp_path, rows, batch)
    assert types(tmp_path) == {
        "id": "long",
        "a": {"b": {"c": "long"}, "d": "string"},
        "l": [{"x": ["long"], "y": "boolean"}],
    }
    assert sorted(stored(tmp_path), key=lambda row: row["id"])[1:] == [
        {"id": 1, "a": {"b": {"c": 1}, "d": None}, "l": [None, {"x": [1, None], "y": None}]},
        {"id": 2, "a": {"b": None, "d": "x"}, "l": [{"x": None, "y": True}]},
    ]
    assert caplog.text.count("column 'never' has only had nulls") == 1


@pytest.mark.parametrize(
    ("kind", "value", "expected"),
    [
        (MONEY, 0.1, Decimal("0.10")),
        (MONEY, 3, Decimal(3)),
        (MONEY, "1.2500", Decimal("1.25")),
        (pa.int8(), -128.0, -128),
        (pa.int64(), Decimal("9007199254740993"), 2**53 + 1),
        (pa.float64(), Decimal("0.1"), 0.1),
        (pa.float64(), math.inf, math.inf),
        (pa.float32(), 0.1, float(np.float32(0.1))),
        (pa.float32(), 1 / 3, float(np.float32(1 / 3))),
        (pa.float32(), np.float32(1 / 3), float(np.float32(1 / 3))),
        (ZONED, "2026-01-02T01:04:05.678901000Z", AT),
        (ZONED, pd.NaT, None),
        (pa.string(), math.nan, None),
        (pa.map_(pa.string(), pa.int8()), {}, []),
        (pa.map_(pa.string(), pa.int8()), [["a", 1]], [("a", 1)]),
        (pa.map_(pa.date32(), pa.int8()), {"2026-01-02": 1}, [(AT.date(), 1)]),
        (pa.struct({"Name": pa.string()}), {"name": "x"}, {"Name": "x"}),
        (pa.uint8(), 200, 200),
    ],
)
def test_a_value_that_loses_nothing_is_converted(kind, value, expected):
    assert fitted(kind, value) == expected


@pytest.mark.parametrize(
    ("kind", "value", "reason"),
    [
        (MONEY, Decimal("1.256"), "too many decimal places"),
        (MONEY, 1.256, "too many decimal places"),
        (MONEY, "1e-999999999", "too many decimal places"),
        (MONEY, 10**10, "too many digits before"),
        (MONEY, "1e999999999", "too many digits before"),
        (MONEY, "NaN", "not a finite number"),
        (MONEY, "12,50", "not a decimal number"),
        (MONEY, True, "is a bool"),
        (pa.decimal128(38, 2), 12345678901234567.89, "may have lost digits"),
        (pa.int8(), 128, "outside the range -128 to 127"),
        (pa.int64(), Decimal("1e999999999"), "outside the range"),
        (pa.int64(), 2.5, "not a whole number"),
        (pa.int64(), 1e17, "may have lost digits"),
        (pa.int64(), "007", "is a str"),
        (pa.bool_(), 1, "is an int"),
        (pa.float64(), 2**53 + 1, "would be rounded"),
        (pa.float64(), 10**400, "would be rounded"),
        (pa.float32(), Decimal("1234567.89"), "would be rounded"),
        (pa.float32(), 2**24 + 1, "would be rounded"),
        (pa.float32(), 1e-60, "would be rounded"),
        (pa.float32(), 1e60, "outside the range"),
        (ZONED, NAIVE.isoformat(), "has no time zone"),
        (ZONED, "2026-01-02", "has no time zone"),
        (ZONED, "2026-01-02T03:04:05.678901234Z", "nanoseconds"),
        (ZONED, pd.Timestamp("2026-01-02T03:04:05.678901234Z"), "nanoseconds"),
        (ZONED, "0001-01-01T00:00:00+02:00", "outside the years"),
        (ZONED, 1701011200, "is an int"),
        (LOCAL, AT, "has a time zone"),
        (LOCAL, "1701011200", "not an ISO 8601 timestamp"),
        (pa.date32(), NAIVE, "is a datetime"),
        (pa.date32(), NAIVE.isoformat(), "not an ISO 8601 date"),
        (pa.binary(), "not base64", "not base64"),
        (pa.string(), "\ud800", "surrogate"),
        (pa.string(), {"a": 1}, "is a dict"),
        (pa.string(), object(), "not a JSON value"),
        (pa.list_(pa.string()), "abc", "is a str"),
        (pa.list_(pa.field("item", pa.int8(), False)), [None], r"'c\[\]' is NOT NULL"),
        (pa.struct([pa.field("a", pa.int8(), False)]), {}, "'c.a' is NOT NULL"),
        (pa.struct({"a": pa.int8()}), {"A": 1, "a": 2}, "twice"),
        (pa.struct({"a": pa.int8()}), {"\0": 1}, "not a valid column name"),
        (pa.map_(pa.int8(), pa.int8()), {1: 1, "1": 2}, "has the key 1 twice"),
        (pa.map_(pa.int8(), pa.int8()), {None: 1}, "NOT NULL"),
        (pa.map_(pa.int8(), pa.int8()), [1], "nor a list of pairs"),
    ],
    ids=lambda value: ascii(value)[:30] if type(value) is not object else "object",
)
def test_a_value_that_would_change_is_rejected(kind, value, reason):
    with pytest.raises(ValueError, match=reason):
        fitted(kind, value)


SCALARS = st.one_of(
    st.booleans(),
    st.integers(),
    st.floats(allow_nan=False),
    st.decimals(allow_nan=False),
    st.dates(),
    st.datetimes(timezones=st.sampled_from([None, UTC, AT.tzinfo])),
    st.binary(),
)


@settings(derandomize=True, deadline=None, max_examples=200)
@given(SCALARS)
def test_every_column_stores_an_equal_value_or_rejects_it(value):
    numbers = (pa.int8(), pa.int64(), pa.float64(), MONEY, pa.decimal128(38, 18))
    for kind in (*numbers, pa.bool_(), pa.date32(), ZONED, LOCAL, pa.binary()):
        try:
            found = fitted(kind, value)
        except ValueError as error:
            assert str(error).startswith("column 'c' holds")
        else:  # A float and a decimal are also equal if they print alike.
            if kind == ZONED and value.tzinfo is None:
                found = found.replace(tzinfo=None)
            assert found == value or Decimal(str(found)) == Decimal(str(value))


def test_a_naive_datetime_in_a_zoned_column_is_utc_with_one_warning(caplog):
    delta_scalars._warn_of_naive_datetimes.cache_clear()
    assert fitted(ZONED, NAIVE) == fitted(ZONED, NAIVE) == NAIVE.replace(tzinfo=UTC)
    assert caplog.text.count("is taken as UTC") == 1


def test_nan_gives_a_new_column_no_type(tmp_path):
    assert write(tmp_path, [{"id": 1, "name": math.nan}, {"id": 2, "name": "x"}]) == []
    assert types(tmp_path) == {"id": "long", "name": "string"}


def test_a_first_row_with_only_partition_values_is_rejected(tmp_path):
    rows = [{"day": "1", "n": None}, {"day": "2", "n": 5}]
    (reason,) = write(tmp_path, rows, partition_by=["day"])
    assert "outside its partition columns" in reason
    assert DeltaTable(tmp_path).count() == 1


def test_integers_widen_until_their_column_is_committed(tmp_path):
    rows = [{"f": 3, "d": 1, "n": 2**53 + 1}, {"f": 2.5, "d": Decimal("0.5")}, {"n": 0.5}]
    (reason,) = write(tmp_path, rows, batch=10)
    assert "column 'n' holds int64: 0.5" in reason
    assert types(tmp_path) == {"f": "double", "d": "decimal(38,18)", "n": "long"}
    assert [row["f"] for row in stored(tmp_path)] == [3.0, 2.5]


def test_a_failed_record_adds_no_column_and_a_row_is_copied(tmp_path):
    shared = {"n": [0]}

    @sink(database=DeltaDatabase(tmp_path))
    def save(number: int, db: Rows) -> None:
        if number == 1:
            db.write({"other": 1})
            raise Reject("no")
        for shared["n"][0] in (number, -number):
            db.write(shared)

    assert len(run_pipeline(source_of([1, 2]), save, batch=10).dead_letters) == 1
    assert stored(tmp_path) == [{"n": [2]}, {"n": [-2]}]


def test_nesting_is_limited_to_what_readers_can_parse(tmp_path):
    def nested(depth):
        return {"a": nested(depth - 1)} if depth else 1

    (reason,) = write(tmp_path, [nested(25), {"b": nested(60)}])
    assert "nested more than 24 levels" in reason
    DeltaTable(tmp_path).create_checkpoint()
    assert DeltaTable(tmp_path).to_pyarrow_table(engine="datafusion").to_pylist() == [nested(25)]


def test_partition_values_that_would_read_differently_are_rejected(tmp_path):
    values = [None, b"\xff", "a/b", "", None, "x" * 300]
    reasons = write(tmp_path, [{"p": one, "n": 1} for one in values], partition_by=["p"])
    for reason, part in zip(reasons, ["no type yet", "binary", "empty string", "xxx"], strict=True):
        assert part in reason
    assert [one["partitionValues"]["p"] for one in actions(tmp_path, "add")] == ["a/b", None]


def test_a_schema_with_a_type_that_delta_lacks_is_rejected_at_once(tmp_path):
    with pytest.raises(DefinitionError, match=r"schema .* is invalid.*Time64"):
        DeltaDatabase(tmp_path, schema=pa.schema({"t": pa.time64("us")}))


def constrained_table(path, **configuration: Any):
    def required(name, kind, **metadata):
        return {"name": name, "type": kind, "nullable": False, "metadata": metadata}

    inner = {"type": "struct", "fields": [required("q", "integer", comment="inner")]}
    columns = [
        required("id", "long", comment="key", precedence=5),
        required("code", "string", __CHAR_VARCHAR_TYPE_STRING="varchar(3)"),
        required("s", inner, comment="outer"),
        required("l", {"type": "array", "elementType": inner, "containsNull": False}),
        required(
            "m",
            {"type": "map", "keyType": "string", "valueType": inner, "valueContainsNull": False},
        ),
    ]
    schema = Schema.from_json(json.dumps({"type": "struct", "fields": columns}))
    DeltaTable.create(path, schema, configuration=configuration)
    DeltaTable(path).alter.add_constraint({"positive": "id > 0"})
    return {"id": 1, "code": "abc", "s": {"q": 1}, "l": [{"q": 1}], "m": {"k": {"q": 1}}}


def without_field(schema, name):
    if isinstance(schema, list):
        return [without_field(one, name) for one in schema if one["name"] != name]
    if isinstance(schema, dict):
        return {key: without_field(one, name) for key, one in schema.items()}
    return schema


def test_new_columns_leave_constraints_and_metadata_unchanged(tmp_path):
    good = constrained_table(tmp_path, **{"delta.appendOnly": "true"})
    before = actions(tmp_path, "metaData")[-1]
    inner = {"q": 1, "new": "x"}
    wider = {**good, "new": NAIVE, "s": inner, "l": [inner]}
    bad = [{"id": None}, {"id": -1}, {"s": {}}, {"l": [None]}, {"m": {"k": None}}, {"code": "abcd"}]
    bad.append({"m": {"k": inner}})
    reasons = write(tmp_path, [good, wider, *({**good, **one} for one in bad)])
    assert len(reasons) == len(bad)
    assert len(stored(tmp_path)) == 2
    assert wider in stored(tmp_path)
    after = actions(tmp_path, "metaData")[-1]
    columns = without_field(json.loads(after.pop("schemaString")), "new")
    assert columns == json.loads(before.pop("schemaString"))
    assert after == before
    assert set(actions(tmp_path, "protocol")[-1]["writerFeatures"]) == {
        "appendOnly",
        "checkConstraints",
        "invariants",
        "timestampNtz",
    }
    assert DeltaTable(tmp_path).optimize.compact()["numFilesRemoved"] == 2


def test_a_generated_column_is_computed_and_stays_not_null(tmp_path):
    twice = Field("twice", "long", False, {"delta.generationExpression": "id * 2"})
    DeltaTable.create(tmp_path, Schema([Field("id", "long"), twice]))
    assert not write(tmp_path, [{"id": 2, "new": 1}])
    assert stored(tmp_path) == [{"id": 2, "twice": 4, "new": 1}]
    assert not fields(tmp_path)["twice"]["nullable"]


def test_a_declared_not_null_column_is_created_as_such(tmp_path):
    schema = pa.schema([pa.field("id", pa.int64(), False), ("at", LOCAL)])
    (reason,) = write(tmp_path, [{"id": 1}, {"at": NAIVE}], schema=schema)
    assert "'id' is NOT NULL" in reason
    assert not fields(tmp_path)["id"]["nullable"]
    assert "invariants" in actions(tmp_path, "protocol")[-1]["writerFeatures"]
