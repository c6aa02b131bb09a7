"""`db.write(table)` in files, objects, Delta Lake and Kafka: a table is written like its rows."""

import json
import math
from contextlib import closing
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal

import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
from deltalake import DeltaTable, QueryBuilder
from harness.servers.kafka_clients import committed, make_topic, unique
from pyarrow import parquet

from conveyor_sdk import sink
from conveyor_sdk.destinations import (
    DeltaDestination,
    FileDestination,
    KafkaDestination,
    Objects,
    ObjectStoreDestination,
    SqliteDatabase,
    TwoPhaseDestination,
)
from conveyor_sdk.testing import run_pipeline, source_of

AT = datetime(2026, 3, 8, 7, 30, 0, 123456, tzinfo=UTC)
MONEY = pa.decimal128(12, 2)
EVERY_TYPE = pa.table(
    {
        "text": pa.array(["-", 'a,"b"\t\r\n', "", None], pa.large_string()),
        "label": pa.array(["-", "é", None, "é"]).dictionary_encode(),
        "small": pa.array([0, -1, None, 3], pa.int8()),
        "big": [0, 2**63 - 1, -(2**63), None],
        "ratio": [0, 1.0, 0.1, None],
        "flag": [True, True, False, None],
        "price": pa.array([None, Decimal("1.50"), Decimal("-0.01"), None], MONEY),
        "raw": [b"", b"\0\xff", b"", None],
        "at": pa.array([AT, AT, None, AT], pa.timestamp("ns", "America/New_York")),
        "local": pa.array([0, 0, None, 86_400], pa.timestamp("s")),
        "day": [None, AT.date(), None, None],
        "clock": [None, time(1, 2, 3), None, None],
        "took": [None, timedelta(seconds=1.5), None, None],
        "tags": pa.array([["-"], ["a", None], [], None], pa.large_list(pa.string())),
        "lines": [None, [{"n": 1, "more": {"at": AT}}, None], None, [{"n": None, "more": None}]],
        "nothing": [None] * 4,
    }
).slice(1)


def dead_letters(destination, *calls, name=None):
    """Write each list of rows and tables in a call of its own. Return the reasons of failures."""

    def save(number: int, db) -> None:
        for one in calls[number]:
            db.write(one, name) if name else db.write(one)

    with closing(destination):
        runs = [
            run_pipeline(
                source_of([number]),
                sink(save, name=f"save-{number}", destination=destination),
                attempts=1,
            )
            for number in range(len(calls))
        ]
    return [letter.reason for run in runs for letter in run.dead_letters]


def contents(directory):
    return [path.read_bytes() for path in sorted(directory.glob("out*"))]


def read_parquet(directory):
    return duckdb.sql(f"FROM '{directory}/out*.parquet'").arrow().read_all().to_pylist()


def read_delta(directory, order="n"):
    query = QueryBuilder().register("t", DeltaTable(directory))
    return pa.table(query.execute(f"SELECT * FROM t ORDER BY {order}").read_all())


@pytest.mark.parametrize("destination", [FileDestination, ObjectStoreDestination])
@pytest.mark.parametrize("name", ["out.csv", "out.tsv", "out.jsonl", "out.csv.gz"])
def test_a_table_becomes_the_same_lines_as_its_rows(tmp_path, destination, name):
    rows = EVERY_TYPE.to_pylist()
    backwards = EVERY_TYPE.select(EVERY_TYPE.column_names[:0:-1])
    mixed = [EVERY_TYPE.slice(0, 0), EVERY_TYPE, rows[0], backwards]
    single = [*rows, rows[0], *backwards.to_pylist()]
    assert not dead_letters(destination(tmp_path / "tables"), mixed, name=name)
    assert not dead_letters(destination(tmp_path / "rows"), single, name=name)
    assert contents(tmp_path / "tables") == contents(tmp_path / "rows") != []


def test_csv_columns_follow_the_rules_of_rows(tmp_path):
    calls = [pl.DataFrame({"a": [1], "b": [2]})], [pd.DataFrame({"c": [3], "a": [4]})]
    (reason,) = dead_letters(FileDestination(tmp_path / "files"), *calls, name="out.csv")
    assert "also has c. Drop the extra columns" in reason
    assert contents(tmp_path / "files") == [b"a,b\n1,2\n"]
    assert not dead_letters(ObjectStoreDestination(tmp_path), *calls, name="out.csv")
    assert contents(tmp_path) == [b"a,b\n1,2\n", b"a,b,c\n4,,3\n"]


@pytest.mark.parametrize("destination", [FileDestination, ObjectStoreDestination])
def test_a_failed_handler_leaves_no_lines_and_an_empty_table_no_file(tmp_path, destination):
    calls = [pa.table({"a": [1.0]}), pa.table({"a": [math.nan]})], [pa.table({"a": []})]
    (reason,) = dead_letters(destination(tmp_path), *calls, name="out.jsonl")
    assert "column 'a' has the value" in reason
    assert contents(tmp_path) == []


def test_a_table_becomes_the_same_parquet_as_its_rows(tmp_path):
    rows, name = EVERY_TYPE.to_pylist(), "out.parquet"
    chunks = pa.concat_tables([EVERY_TYPE, EVERY_TYPE])
    assert not dead_letters(ObjectStoreDestination(tmp_path / "t"), [chunks, rows[0]], name=name)
    assert not dead_letters(ObjectStoreDestination(tmp_path / "r"), [*rows * 2, rows[0]], name=name)
    tables, single = (parquet.read_table(next((tmp_path / one).glob("out*"))) for one in "tr")
    assert tables == single
    assert tables.to_pylist() == [*rows * 2, rows[0]]


def test_parquet_types_widen_within_a_call_and_are_then_fixed(tmp_path):
    first = [pa.table({"n": [1], "s": [{"a": 1}]}), {"s": {"b": "x", "a": 0.5}, "n": 2.5}]
    reasons = dead_letters(
        ObjectStoreDestination(tmp_path),
        first,
        [pa.table({"s": pa.nulls(1, pa.string()), "n": pa.array([3], pa.uint8())})],
        [pa.table({"n": [9], "new": [1]}), pa.table({"n": ["x"]})],
        [pa.table({"n": [2**53 + 1]})],
        [pa.table({"u": pa.array([2**63], pa.uint64())})],
        [pa.table({"d": [Decimal("1e-19")]})],
        [pa.table({"t": pa.array([[1]], pa.list_(pa.timestamp("ns")))})],
        name="out.parquet",
    )
    expected = ["n has the type double"] * 2 + ["'u' does not fit", "'d' does not fit", "'t' has n"]
    assert all(f"column {one}" in reason for one, reason in zip(expected, reasons, strict=True))
    assert read_parquet(tmp_path) == [
        {"n": 1.0, "s": {"a": 1.0, "b": None}},
        {"n": 2.5, "s": {"a": 0.5, "b": "x"}},
        {"n": 3.0, "s": None},
    ]


@pytest.mark.parametrize("name", ["out.csv", "out.parquet"])
@pytest.mark.parametrize(
    ("values", "reason"),
    [
        (pa.array([(1, 0, 0)], pa.month_day_nano_interval()), "cannot be written"),
        (pa.array([1], pa.time64("ns")), "has nanoseconds"),
        (pa.array([None, 1_800_000_000_000], pa.timestamp("s")), "outside the years"),
        (pa.array([-719_163], pa.date32()), "outside the years"),
    ],
)
def test_a_value_that_would_change_is_rejected(name, values, reason):
    table = (pa.table if isinstance(values, pa.Array) else pd.DataFrame)({"v": values})
    with pytest.raises(ValueError, match=f"column 'v' .*{reason}"):
        Objects().write(table, name)


def test_a_map_is_a_list_of_entries_in_parquet(tmp_path):
    maps = pa.array([{"x": 0}, {"a": 1}, None], pa.map_(pa.string(), pa.int8())).slice(1)
    table = pa.table({"m": maps})
    assert not dead_letters(ObjectStoreDestination(tmp_path), [table], name="out.parquet")
    assert read_parquet(tmp_path) == [{"m": [{"key": "a", "value": 1}]}, {"m": None}]


def test_a_table_reaches_a_bucket(bucket, monkeypatch):
    for name, value in bucket.items():
        monkeypatch.setenv(name, value)
    destination = ObjectStoreDestination(f"s3://lake/{unique('tables')}")
    assert not dead_letters(destination, [EVERY_TYPE], name="out.parquet")
    ((_, data),) = destination.committed()
    assert parquet.read_table(pa.BufferReader(data)).to_pylist() == EVERY_TYPE.to_pylist()


def test_a_table_creates_a_delta_table_with_its_types_and_the_values_of_its_rows(tmp_path):
    maps = pa.array([{"a": 1}, None, {}], pa.map_(pa.string(), pa.int8()))
    table, rows = EVERY_TYPE.append_column("map", maps), EVERY_TYPE.to_pylist()
    last = {**rows[0], "small": 9}
    assert not dead_letters(DeltaDestination(tmp_path / "t"), [table, last])
    assert not dead_letters(DeltaDestination(tmp_path / "r"), [*rows, last])
    found, single = (read_delta(tmp_path / one, "small") for one in "tr")
    assert found.drop_columns("map").to_pylist() == single.to_pylist()
    assert found["map"].to_pylist() == [[("a", 1)], [], None, None]
    assert (found["price"].type, found["small"].type) == (MONEY, pa.int8())


@pytest.mark.long
@pytest.mark.parametrize(
    ("stored", "values"),
    [
        (pa.int8(), [1, 300]),
        (pa.int64(), [2.0, 2.5, 1e18, math.nan]),
        (pa.float32(), [0.1, 1e300]),
        (pa.float64(), [1, 2**53 + 1]),
        (MONEY, [Decimal("1.500"), Decimal("1.505"), Decimal("1e11")]),
        (MONEY, ["1.5", "x"]),
        (pa.string(), [1]),
        (pa.timestamp("us"), [AT]),
        (pa.timestamp("us", "UTC"), [AT.isoformat(), "2026-01-01T00:00:00"]),
        (pa.list_(pa.int8()), [[1, None], [300]]),
        (pa.struct({"a": pa.int8(), "b": pa.string()}), [{"A": 1, "c": 2.5}]),
        (pa.struct([pa.field("a", pa.int8(), nullable=False)]), [{"a": 1}, {"a": None}]),
    ],
)
def test_a_delta_column_accepts_from_a_table_what_it_accepts_from_a_row(tmp_path, stored, values):
    table, schema = pa.table({"v": values, "n": range(len(values))}), pa.schema({"v": stored})

    def outcome(directory, parts):
        calls = [[one] for one in [{"n": -1}, *parts]]
        reasons = dead_letters(DeltaDestination(directory, schema=schema), *calls)
        return reasons, read_delta(directory).to_pylist()

    tables = [table.slice(place, 1) for place in range(len(values))]
    assert outcome(tmp_path / "t", tables) == outcome(tmp_path / "r", table.to_pylist())


def test_delta_checks_the_required_and_partition_columns_of_a_table(tmp_path):
    schema = pa.schema([pa.field("n", pa.int64(), nullable=False), ("day", pa.string())])
    reasons = dead_letters(
        DeltaDestination(tmp_path, schema=schema, partition_by=["day"]),
        [pa.table({"n": [1, None]})],
        [pa.table({"day": ["mon"]})],
        [pa.table({"n": [1], "new": [1]}), pa.table({"n": [1, 2], "day": ["mon", ""]})],
        [pl.DataFrame({"N": [1, 2], "day": ["mon", None]}), pa.table({"other": []})],
    )
    expected = ["'n' is NOT NULL", "'n' is NOT NULL", "'day' is a partition column"]
    assert all(one in reason for one, reason in zip(expected, reasons, strict=True))
    rows = read_delta(tmp_path).to_pylist()
    assert rows == [{"n": 1, "day": "mon"}, {"n": 2, "day": None}]


class Staged:
    """A two-phase target that keeps what it is given."""

    def __init__(self):
        self.staged, self.visible = {}, []

    def prepare(self, token, rows):
        self.staged[token] = list(rows)

    def commit(self, token):
        self.visible += self.staged.pop(token, [])

    def abort(self, token):
        self.staged.pop(token, None)

    def prepared(self):
        return list(self.staged)


def test_a_two_phase_target_receives_tables_unchanged(tmp_path):
    target = Staged()
    destination = TwoPhaseDestination("staged", target, SqliteDatabase(tmp_path / "decisions"))
    assert not dead_letters(destination, [EVERY_TYPE, {"n": 1}])
    assert target.visible == [EVERY_TYPE, {"n": 1}]


@pytest.mark.long
def test_each_row_is_a_kafka_message_with_its_key_and_time(kafka):
    topic = make_topic(kafka.servers, unique("tables"))
    good = pl.DataFrame({"id": [7, None], "at": [AT, None]})
    tables = [good.with_columns(text=pl.lit("x" * 2_000_000)), good.drop("id"), good, good[:0]]

    @sink(destination=KafkaDestination(kafka.servers, timestamps="event-time"))
    def publish(number: int, db) -> None:
        db.write(tables[number], topic, key="id", event_time="at")

    large, keyless = run_pipeline(source_of(range(4)), publish).dead_letters
    assert "too large" in large.reason
    assert "no column 'id'" in keyless.reason
    messages = committed(kafka.servers, topic)
    assert [(one.key(), json.loads(one.value())) for one in messages] == [
        (b"7", {"id": 7, "at": AT.isoformat()}),
        (None, {"id": None, "at": None}),
    ]
    assert messages[0].timestamp()[1] == int(AT.timestamp() * 1000)
