"""`db.write(table, name)` in PostgreSQL and SQLite, read back with a separate connection."""

import json
import math
import sqlite3
from contextlib import closing
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID, uuid4

import pandas as pd
import polars as pl
import psycopg
import pyarrow as pa
import pytest
from harness.servers.postgresql import make_database
from hypothesis import given, settings
from hypothesis import strategies as st

from conveyor_sdk.destinations import PostgresDatabase, SqliteDatabase
from conveyor_sdk.destinations.postgresql import copy_binary
from conveyor_sdk.destinations.server_trouble import ServerTrouble
from conveyor_sdk.tables.json_rows import to_records
from conveyor_sdk.tables.row_metadata import Columns

AT = datetime(2026, 3, 8, 7, 30, 0, 123456, tzinfo=UTC)
ID = UUID(int=2**127 + 5)
TEXTS = ["", "\\.", "\\N", "NULL", 'a,"b"', "line\r\nbreak", "{x}", " é☃ ", "\\"]


def write(database, table, name, **options):
    with database.transaction() as transaction, transaction.part():
        transaction.connection.write(table, name, **options)


class Server:
    """A PostgreSQL database whose sessions are neither in UTC nor in ISO date order."""

    def __init__(self, uri):
        self.uri = uri
        self.reader = psycopg.connect(uri, autocommit=True)
        options = "-c TimeZone=Asia/Tokyo -c DateStyle=ISO,DMY"
        self.database = PostgresDatabase(psycopg.conninfo.make_conninfo(uri, options=options))

    def stored(self, kind, array):
        """Write one column to a new table, and return what the table then holds."""
        self.reader.execute(f"DROP TABLE IF EXISTS t; CREATE TABLE t (n serial, v {kind})")
        write(self.database, pa.table({"v": array}), "t")
        return [value for (value,) in self.reader.execute("SELECT v FROM t ORDER BY n")]


@pytest.fixture(scope="module")
def server(postgresql):
    made = Server(make_database(postgresql, "sql_tables"))
    yield made
    made.reader.close()
    made.database.close()


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "arrow", "values"),
    [
        ("text", pa.string(), TEXTS),
        ("text", pa.string_view(), TEXTS),
        ("text", pa.dictionary(pa.int8(), pa.large_string()), TEXTS),
        ("text", pa.null(), []),
        ("bigint", pa.int64(), [-(2**63), 2**63 - 1]),
        ("bigint", pa.float64(), [12345678901234.0]),
        ("integer", pa.decimal128(5, 2), [Decimal("3.00")]),
        ("numeric", pa.uint64(), [2**64 - 1]),
        ("numeric", pa.decimal128(38, 18), [Decimal("1e-18"), Decimal(0), Decimal("-12.5")]),
        ("float8", pa.float64(), [0.1, 5e-324, -math.inf, 1e300]),
        ("float4", pa.float32(), [0.5, math.inf]),
        ("smallint", pa.uint64(), [0, 2**15 - 1]),
        ("varchar(20)", pa.string(), TEXTS),
        ("timestamp", pa.timestamp("us"), [datetime.min, datetime.max]),
        ("boolean", pa.bool_(), [True, False]),
        ("bytea", pa.large_binary(), [b"", b"\0\xff\\"]),
        ("uuid", pa.uuid(), [ID]),
        ("date", pa.date64(), [date(1, 1, 1), date(2026, 2, 3)]),
        ("time", pa.time64("ns"), [time(1, 2, 3, 4)]),
        ("interval", pa.duration("us"), [timedelta(days=-400, microseconds=1), timedelta()]),
        ("timestamptz", pa.timestamp("ns", "America/New_York"), [AT]),
        ("timestamp", pa.timestamp("us"), [AT.replace(tzinfo=None)]),
        ("text[]", pa.large_list(pa.string()), [[*TEXTS, None], []]),
        ("integer[]", pa.list_(pa.list_(pa.int8(), 2)), [[[1, None], [3, 4]]]),
        ("bytea[]", pa.list_(pa.binary()), [[b'"\\', None]]),
        ("timestamptz[]", pa.list_(pa.timestamp("us", "+02:00")), [[AT]]),
        ("jsonb", pa.struct({"a": pa.list_(pa.string())}), [{"a": TEXTS}, {"a": None}]),
        ("jsonb", pa.list_(pa.float64()), [[1.5, None]]),
        ("jsonb", pa.map_(pa.string(), pa.int64()), [{"a": 1}, {}]),
        ("jsonb[]", pa.list_(pa.struct({"a": pa.string()})), [[{"a": '"'}]]),
    ],
)
def test_postgresql_stores_each_type_unchanged(server, monkeypatch, kind, arrow, values):
    """The array is a slice, whose values start in the middle of its buffers."""
    array = pa.array([*values[::-1], None, *values, None], arrow).slice(len(values))
    assert server.stored(kind, array) == [None, *values, None]
    monkeypatch.setattr(copy_binary, "pgpq", None)
    assert server.stored(kind, array) == [None, *values, None]


def test_matching_types_are_copied_in_binary_unless_the_client_is_not_utf8(server):
    pytest.importorskip("pgpq")
    server.reader.execute("CREATE TABLE forms (n int, v text, q text DEFAULT current_query())")
    table = pa.table({"n": range(5000), "v": ["é", None] * 2500})
    write(server.database, table, "forms")
    latin = psycopg.conninfo.make_conninfo(server.uri, client_encoding="LATIN1")
    with closing(PostgresDatabase(latin)) as database:
        write(database, table, "forms")
    rows = server.reader.execute("SELECT n, v, q ~ 'binary' FROM forms ORDER BY 3, 1").fetchall()
    assert rows == [(*row.values(), form) for form in (False, True) for row in table.to_pylist()]


def test_a_string_is_parsed_for_its_column(server):
    assert server.stored("jsonb", ['{"a": 1}']) == [{"a": 1}]
    assert server.stored("timestamptz", [AT.isoformat()]) == [AT]


def test_nan_is_not_null_in_postgresql(server):
    assert math.isnan(server.stored("float8", [math.nan])[0])


@pytest.mark.long
@settings(max_examples=30, derandomize=True)
@given(st.lists(st.none() | st.lists(st.none() | st.text('\\",{}\r\n .NUL\té')), min_size=1))
def test_any_array_of_strings_survives(server, values):
    assert server.stored("text[]", pa.array(values, pa.list_(pa.string()))) == values


@pytest.mark.parametrize(
    ("kind", "array", "message"),
    [
        ("integer", ["1", "x"], r"Convert the value.*column v"),
        ("smallint", [1, 70_000], r"out of range.*column v"),
        ("integer", [1.5], r"column 'v' does not fit.*Round it"),
        ("integer", [math.nan], r"column 'v' does not fit"),
        ("varchar(2)", ["abc"], r"too long.*column v"),
        ("text", ["a\0"], r"NUL characters from column 'v'"),
        ("text NOT NULL", ["", None], r'column "v".*allow nulls'),
        ("timestamp", pa.array([1], pa.timestamp("ns")), r"'v' has nanoseconds"),
        ("date", pa.array([AT], pa.timestamp("us", "Asia/Tokyo")), r"'v' has the time zone"),
        ("jsonb", [[math.nan]], r"v\[0\]: nan is not a JSON value"),
    ],
)
def test_a_value_that_does_not_fit_is_the_fault_of_its_row(server, kind, array, message):
    with pytest.raises((ValueError, psycopg.DataError, psycopg.IntegrityError), match=message):
        server.stored(kind, array)
    assert not server.reader.execute("SELECT * FROM t").fetchall()


def test_names_are_quoted_and_qualified_in_postgresql(server):
    name = '"My.Shop"."50% ""off"""'
    server.reader.execute(
        f'CREATE SCHEMA "My.Shop"; CREATE TABLE {name}'
        ' ("order" int PRIMARY KEY, "a%s" int, "A%s" int, year int, rest int DEFAULT 7)'
    )
    table = pa.table({"Year": [4], "A%s": [3], "a%s": [2], "order": [1]})
    write(server.database, table, name)
    write(server.database, table, name, key="order")
    assert server.reader.execute(f"SELECT * FROM {name}").fetchall() == [(1, 2, 3, 4, 7)]


def test_views_and_row_level_security_work_and_a_missing_privilege_waits(server):
    role = f"r{uuid4().hex}"
    server.reader.execute(
        f"CREATE TABLE guarded (n int); CREATE VIEW shown AS SELECT n FROM guarded;"
        f" CREATE ROLE {role}; GRANT ALL ON guarded TO {role};"
        " ALTER TABLE guarded ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON guarded USING (n > 0)"
    )

    def write_as_role(number, name):
        with server.database.transaction() as transaction, transaction.part():
            transaction.connection.execute(f"SET LOCAL ROLE {role}")
            transaction.connection.write(pa.table({"n": [number]}), name)

    write(server.database, pa.table({"n": [1]}), "shown")
    write_as_role(2, "guarded")
    with pytest.raises(psycopg.errors.InsufficientPrivilege, match="row-level security"):
        write_as_role(-1, "guarded")
    with pytest.raises(ServerTrouble, match="permission denied"):
        write_as_role(3, "shown")
    assert server.reader.execute("SELECT n FROM guarded ORDER BY n").fetchall() == [(1,), (2,)]


@pytest.mark.parametrize("form", [pa.table, pa.record_batch, pl.DataFrame, pd.DataFrame])
def test_every_form_of_table_is_written_by_column_name(server, form):
    server.reader.execute("DROP TABLE IF EXISTS t; CREATE TABLE t (word text, times int)")
    write(server.database, form({"times": [1, None], "word": [None, ""]}), "t")
    write(server.database, form({"times": []}), "t")
    assert server.reader.execute("SELECT * FROM t").fetchall() == [(None, 1), ("", None)]


def test_a_key_updates_rows_and_the_last_row_wins(target):
    write(target.database, pa.table({"word": ["a", "b"], "times": [1, 2]}), "totals")
    words = ["b", "c"] * 3000
    write(target.database, pa.table({"word": words, "times": range(6000)}), "totals", key="word")
    write(target.database, pa.table({"word": ["a", "d"]}), "totals", key=["word"])
    assert target.totals == {"a": 1, "b": 5998, "c": 5999, "d": None}


@pytest.mark.long
@pytest.mark.parametrize(
    ("table", "name", "key", "message"),
    [
        (pa.table({"word": ["a"]}), "nowhere", (), "no table 'nowhere'. Create it"),
        (pa.table({"word": ["a"]}), "a b.c.d.e", (), "no table 'a b.c.d.e'"),
        (pa.table({"word": ["a"]}), "other.totals", (), "no table 'other.totals'"),
        (pa.table({"colour": ["a"]}), "totals", (), "no column 'colour'. Add the column"),
        (pa.table({"word": ["a"], "WORD": ["b"]}), "totals", (), "two columns match"),
        (pa.table({"word": ["a"]}).select([]), "totals", (), "no columns"),
        (pa.table({"times": [1]}), "totals", "word", "key column 'word' is not among"),
        (pa.table({"word": ["a", None]}), "totals", "word", "key column 'word' has a null"),
        (pa.table({"word": ["a", "b", "a"]}), "totals", (), "pass key="),
        ({"word": "a"}, "totals", (), "not a dict. Insert a single row with db.execute"),
    ],
)
def test_a_failed_write_leaves_nothing_even_if_it_is_caught(target, table, name, key, message):
    with target.database.transaction() as transaction, transaction.part():
        with pytest.raises(Exception, match=message) as caught:
            transaction.connection.write(table, name, key=key)
        assert transaction.trouble(caught.value) is None
        transaction.connection.write(pa.table({"word": ["z"], "times": [1]}), "totals")
    assert target.totals == {"z": 1}


def test_a_savepoint_rolls_a_table_back(target):
    with target.database.transaction() as transaction:
        with pytest.raises(KeyError), transaction.part():
            transaction.connection.write(pa.table({"word": ["a"]}), "totals", key="word")
            raise KeyError
        transaction.connection.write(pa.table({"word": ["b"]}), "totals", key="word")
    assert target.totals == {"b": None}


def test_sqlite_stores_a_decimal_without_an_exponent(tmp_path):
    texts = ["0.00000001", "0.00000000", "-12.50000000"]
    with closing(sqlite3.connect(tmp_path / "db")) as reader:
        reader.execute("CREATE TABLE t (v TEXT)")
        with closing(SqliteDatabase(tmp_path / "db")) as database:
            write(database, pa.table({"v": [Decimal(one) for one in texts]}), "t")
        assert [value for (value,) in reader.execute("SELECT v FROM t")] == texts


def test_sqlite_stores_what_a_handler_of_records_would(tmp_path):
    table = pa.table(
        {
            "text": ["", None],
            "big": [2**63 - 1, None],
            "flag": [True, None],
            "ratio": [0.1, None],
            "at": pa.array([AT, None], pa.timestamp("us", "America/New_York")),
            "day": [AT.date(), None],
            "took": [timedelta(seconds=1.5), None],
            "price": [Decimal("1.50"), None],
        }
    )
    records = [json.loads(one) for one in to_records(table, Columns()).payloads]
    more = table.append_column("raw", [[b"\0", None]]).append_column("tags", [[["é"], None]])
    with closing(sqlite3.connect(tmp_path / "db")) as reader:
        reader.execute(f'CREATE TABLE "a.b" ({", ".join(more.column_names)})')
        with closing(SqliteDatabase(tmp_path / "db")) as database:
            write(database, more, 'main."a.b"')
            with pytest.raises(ValueError, match="column 'big' does not fit in int64"):
                write(database, pa.table({"big": pa.array([2**63], pa.uint64())}), '"a.b"')
        assert reader.execute('SELECT * FROM "a.b"').fetchall() == [
            (*records[0].values(), b"\0", '["é"]'),
            (None,) * 10,
        ]
