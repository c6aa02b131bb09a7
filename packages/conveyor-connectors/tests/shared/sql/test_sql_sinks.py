import json
import subprocess
import sys
from contextlib import closing
from datetime import UTC, date, datetime, time
from decimal import Decimal

import pyarrow as pa
import pytest

from conveyor_connectors.testing import Sidecar, Waiting
from conveyor_sdk import Record

UPSERT = {"mode": "upsert", "key": "id"}
TYPES = {
    "id": "integer",
    "price": "decimal(30,2)",
    "ratio": "float",
    "paid": "boolean",
    "day": "date",
    "opens": "time",
    "wall": "timestamp",
    "seen": "timestamptz",
    "raw": "binary",
    "doc": "json",
    "ref": "uuid",
    "note": "text",
}
ROW = {
    "id": 2**63 - 1,
    "price": "1234567890123456789012345678.90",
    "ratio": 0.1 + 0.2,
    "paid": True,
    "day": "2024-02-29",
    "opens": "13:45:00.000001",
    "wall": "2024-03-31T02:30:00.123456",
    "seen": "2024-10-27T00:30:00+00:00",
    "raw": "AP8=",
    "doc": {"a": [1, None, "é"]},
    "ref": "123e4567-e89b-12d3-a456-426614174000",
    "note": "007 \\ ' %s 😀 ",
}


def tombstone(key, value=b""):
    return Record(value, key=key, headers={"conveyor-tombstone": "true"})


def test_every_type_survives_a_sink_and_a_source(main_db):
    db = main_db
    headers = {"conveyor-columns": json.dumps(TYPES)}
    empty = {**dict.fromkeys(ROW), "id": 1}
    shifted = {**ROW, "seen": "2024-10-27T02:30:00+02:00"}
    assert db.write([Record(one, headers=headers) for one in (empty, shifted)], **UPSERT) == []
    result = db.read()
    assert result.rows == [empty, ROW]
    assert json.loads(result.records[1].headers["conveyor-columns"]) == TYPES
    assert Decimal(db.rows("id, price")[1][1]) == Decimal(ROW["price"])


@pytest.mark.parametrize("config", [{"key": "id"}, UPSERT], ids=["append", "upsert"])
def test_a_table_creates_columns_of_its_types(db, config):
    table = pa.table(
        {
            "id": pa.array([1], pa.int32()),
            "price": pa.array([Decimal("1.50")], pa.decimal128(9, 2)),
            "wide": pa.array([2**64 - 1], pa.uint64()),
            "day": [date(2024, 2, 29)],
            "opens": [time(13, 45)],
            "seen": pa.array([datetime(2024, 1, 1, tzinfo=UTC)], pa.timestamp("ns", "Asia/Tokyo")),
            "tags": [["a", None]],
            "kind": pa.array(["x"]).dictionary_encode(),
            "raw": [b"\0\xff"],
            "nothing": pa.nulls(1),
        }
    )
    assert db.write([table], **config) == []
    assert db.read().rows == [
        {
            "id": 1,
            "price": "1.50",
            "wide": "18446744073709551615",
            "day": "2024-02-29",
            "opens": "13:45:00",
            "seen": "2024-01-01T00:00:00+00:00",
            "tags": ["a", None],
            "kind": "x",
            "raw": "AP8=",
        }
    ]


def test_a_misfit_is_rejected_alone_by_table_column_and_key(db):
    misfits = [
        ("n", 1.5),
        ("n", 2**63),
        ("n", True),
        ("n", "1_0"),
        ("price", "1.005"),
        ("price", 1000),
        ("ratio", 2**53 + 1),
        ("note", "a\0b"),
        ("day", "01/02/2024"),
        ("day", "2024-01-02T03:00:00"),
        ("seen", "2024-01-01T00:00:00"),
        ("seen", "2024-01-01T00:00:00.0000001Z"),
        ("wall", "2024-01-01T00:00:00+02:00"),
    ]
    types = {**TYPES, "n": "integer", "price": "decimal(5,2)"}
    rows = [{"id": at, name: value} for at, (name, value) in enumerate(misfits)]
    reasons = db.write([*rows, {"id": 99, "n": "7"}, b"[1]", b"{", {"n": 1}], types=types, **UPSERT)
    for at, (name, _) in enumerate(misfits):
        assert reasons[at].startswith(f"table t, key id={at}: column {name!r}")
    assert "not a JSON object" in reasons[-3]
    assert "not valid JSON" in reasons[-2]
    assert "'id' has no value" in reasons[-1]
    assert db.rows() == [(99, 7)]


def test_the_text_of_a_table_is_parsed_strictly(db):
    db.sql("CREATE TABLE t (id INTEGER, price DECIMAL(5,2), note TEXT)")
    table = {"id": ["1", "2", "3", "x"], "price": ["1.5", "1.005", "1", "1"], "note": [*"ab\0d"]}
    reasons = db.write([pa.table(table)], key="id")
    assert [one.split("column ")[1].split()[0] for one in reasons] == ["'price'", "'note'", "'id'"]
    assert db.rows() == [(1, Decimal("1.5"), "a")]


@pytest.mark.parametrize(
    ("kind", "good", "bad"),
    [
        ("integer", "7", "0xFFFFFFFFFFFFFFFF"),
        ("decimal(10,2)", "7.25", str(2**128 + 5)),
        ("decimal(38,18)", "7.25", "9" * 30),
        ("date", "2024-02-29", "0000-01-01"),
    ],
)
def test_text_that_arrow_would_misread_is_rejected(db, kind, good, bad):
    (reason,) = db.write([pa.table({"n": [good, bad]})], types={"n": kind})
    assert "column 'n'" in reason
    assert len(db.rows()) == 1


def test_only_a_tombstone_header_that_is_true_deletes(sqlite_db):
    kept = Record({"id": 1, "n": 2}, headers={"conveyor-tombstone": "false"})
    assert sqlite_db.write([{"id": 1, "n": 1}, kept], **UPSERT) == []
    assert sqlite_db.rows() == [(1, 2)]


def test_a_constraint_rejects_one_row_and_keeps_the_rest_of_the_call(main_db):
    db = main_db
    db.sql("CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER CHECK (n > 0))")
    table = pa.table({"id": [4, 5, 6], "n": [1, 0, 1]})
    rows = [{"id": 1, "n": 1}, {"id": 2, "n": 0}, {"id": 1, "n": 2}, {"id": 3, "n": 3}]
    reasons = db.write([*rows, table], key="id")
    assert sorted(one.partition(":")[0] for one in reasons) == [
        f"table t, key id={key}" for key in (1, 2, 5)
    ]
    assert db.rows() == [(1, 1), (3, 3), (4, 1), (6, 1)]


def test_changes_of_a_key_are_folded_in_order_and_keep_omitted_fields(main_db):
    db = main_db
    db.sql(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, a VARCHAR(9) NOT NULL, b INTEGER DEFAULT 7)",
        "INSERT INTO t VALUES (1, 'one', 1), (2, 'two', 2), (3, 'three', 3), (4, 'four', 4)",
    )
    changes = [
        *({"id": 1, "b": 10}, {"id": 1, "b": None}, {"id": 1}),
        *({"id": 2, "b": 20}, tombstone("2"), {"id": 2, "a": "again"}),
        *({"id": 3, "a": "gone"}, tombstone('{"id": 3}'), tombstone("", b'{"id": 9}')),
        *({"id": 4}, {"id": 5, "a": "five"}, {"id": 5, "b": 50}),
    ]
    assert db.write(changes, **UPSERT) == []
    assert db.rows() == [(1, "one", None), (2, "again", 7), (4, "four", 4), (5, "five", 50)]


def test_composite_keys_without_other_columns(db):
    config = {"mode": "upsert", "key": ["a", "b"]}
    assert db.write([tombstone('["x", 1]')], **config) == []
    rows = [{"a": name, "b": 1} for name in ("x", "X", "x ", "x", "y")]
    assert db.write(rows, **config) == db.write([*rows, tombstone('["y", 1]')], **config) == []
    assert sorted(db.rows("a")) == [("X",), ("x",), ("x ",)]
    assert "does not have the columns a, b" in db.write([tombstone("x")], **config)[0]
    assert "needs mode: upsert" in db.write([tombstone("x")])[0]


def test_ignore_keeps_the_first_row_and_upsert_the_last(db):
    table = pa.table({"id": [1, 2, 1], "n": [1, 2, 3]})
    assert db.write([table, {"id": 2, "n": 4}, {"id": 3, "n": 5}], mode="ignore", key="id") == []
    assert db.rows() == [(1, 1), (2, 2), (3, 5)]
    assert db.write([table], **UPSERT) == []
    assert db.rows() == [(1, 3), (2, 2), (3, 5)]


def test_an_omitted_field_gets_its_default_but_a_null_does_not(db):
    db.sql("CREATE TABLE t (id INTEGER, n INTEGER DEFAULT 7)")
    assert db.write([{"id": 1}, {"id": 2, "n": None}, {"id": 3, "n": 3}]) == []
    assert db.rows() == [(1, 7), (2, None), (3, 3)]


def test_an_upsert_never_overwrites_a_row_through_another_unique_index(db):
    db.sql(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, mail VARCHAR(9) UNIQUE, n INTEGER)",
        "INSERT INTO t VALUES (1, 'a', 1)",
    )
    rows = [{"id": 2, "mail": "a", "n": 2}, {"id": 3, "mail": "c", "n": 3}, {"id": 3, "n": 4}]
    (reason,) = db.write(rows, **UPSERT)
    assert reason.startswith("table t, key id=2")
    assert db.rows() == [(1, "a", 1), (3, "c", 4)]


def test_columns_are_added_when_they_have_a_value(db):
    assert db.write([{"id": 1, "later": None, "n": 1}, {"id": 2, "n": 2.5}], **UPSERT) == []
    assert list(db.sql("SELECT * FROM t")[0]) == ["id", "n"]
    items = [pa.table({"id": [1], "n": [3.0]}), {"ID": 2, "later": "x"}, {"id": "bad", "junk": 1}]
    assert len(db.write(items, **UPSERT)) == 1
    assert db.rows() == [(1, 3.0, None), (2, 2.5, "x")]


def test_a_schema_change_commits_no_rows(db):
    db.sql("CREATE TABLE t (id INTEGER)")
    with Sidecar(db.directory) as sidecar:
        stage = sidecar.start(db.sink, db.config())
        items = [pa.table({"id": [1]}), {"id": 2, "new": 2}]
        stage.write(items)
        stage.write(items)
    assert db.rows() == [(1, None), (2, 2)]


def test_freeze_changes_no_schema(db):
    with pytest.raises(Waiting, match="table t: it does not exist"):
        db.write([{"id": 1}], schema="freeze")
    db.sql("CREATE TABLE t (id INTEGER)")
    (reason,) = db.write([{"id": 1, "extra": None}, {"id": 2, "extra": 1}], schema="freeze")
    assert "no column for the field 'extra'" in reason
    assert db.rows() == [(1,)]


def test_field_names_never_become_sql(db):
    names = ['a"b', "c`d", "x'); DROP TABLE t; --", "%s", "%(a)s", "?1", "$1", "a.b", "select", "é"]
    names += ["VALUES (%s)", "\\", "; COMMIT", "l" * 70 + "1", "l" * 70 + "2"]
    row = {"id": 1, **{name: at for at, name in enumerate(names)}}
    table = '"Odd "" %s `.table"'
    for mode in ("append", "ignore", "upsert"):
        assert db.write([row], table=table, mode=mode, key="id") == []
    assert len(db.write([{"id": 2, "": 1}, {"id": 3, "a\0": 1}], table=table, **UPSERT)) == 2
    (stored,) = db.read(table=table).rows
    assert list(stored.values()) == list(row.values())
    assert list(stored)[:-2] == list(row)[:-2]


def test_fields_that_differ_only_in_case_share_a_column(db):
    (reason,) = db.write(
        [{"id": 1, "Name": "a"}, {"id": 2, "name": "b"}, {"Name": "c", "name": "d"}]
    )
    assert "both match column 'Name'" in reason
    assert db.rows() == [(1, "a"), (2, "b")]


def test_an_upsert_waits_for_a_unique_index_and_check_has_its_statement(db):
    assert db.problems(db.sink, **UPSERT) == []
    assert not db.path.exists()
    db.sql("CREATE TABLE t (id INTEGER)")
    with pytest.raises(Waiting, match="needs a unique index on id"):
        db.write([{"id": 1}], **UPSERT)
    (problem,) = db.problems(db.sink, **UPSERT)
    db.sql(problem.remedy)
    assert db.problems(db.sink, **UPSERT) == db.write([{"id": 1}] * 2, **UPSERT) == []
    assert db.rows() == [(1,)]


def test_check_has_the_grants_that_a_waiting_sink_lacks(server_db):
    db = server_db
    db.sql("CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER)", "CREATE TABLE other (id INTEGER)")
    if db.dialect == "postgres":
        db.sql(f"CREATE ROLE {db.name} LOGIN", f"GRANT CREATE ON SCHEMA public TO {db.name}")
    else:
        db.sql(f"CREATE USER {db.name}", f"GRANT SELECT ON other TO {db.name}")
    config = {"url": db.url(db.name), "schema": "freeze", **UPSERT}
    with pytest.raises(Waiting, match=r"denied.*conveyor connectors check"):
        db.write([{"id": 1}], **config)
    db.sql(*(one.remedy for one in db.problems(db.sink, **config)))
    assert db.problems(db.sink, **config) == []
    assert db.write([{"id": 1, "n": 1}, tombstone("2")], **config) == []


def test_postgresql_parses_its_own_types(postgres_db):
    db = postgres_db
    db.sql(
        "CREATE SCHEMA shop",
        "CREATE TABLE shop.t (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, tags text[],"
        " ip inet, doc jsonb, at timestamp(0), n numeric)",
    )
    rows = [
        b'{"id": 1, "tags": ["a\\"", null], "ip": "10.0.0.1", "doc": "1",'
        b' "n": 0.12345678901234567890}',
        {"id": 2, "doc": {"a": "\0"}},
        {"id": 3, "at": "2024-01-01T00:00:00.5"},
        {"id": 4, "xmin": 1},
    ]
    reasons = db.write(rows, table="Shop.T", **UPSERT)
    for name, reason in zip(("doc", "'at'", "xmin"), reasons, strict=True):
        assert name in reason
    assert db.rows("tags, ip::text, doc, n::text", "shop.t") == [
        (['a"', None], "10.0.0.1/32", "1", "0.12345678901234567890")
    ]


def test_sqlite_does_not_round_a_decimal_to_a_float(sqlite_db):
    sqlite_db.sql("CREATE TABLE t (id, n NUMERIC, x REAL)")
    table = pa.table({"id": [3], "x": [float("nan")]})
    reasons = sqlite_db.write(
        [{"id": 1, "n": "0.1"}, {"id": 2, "n": "0.10000000000000000001"}, table]
    )
    assert ["more digits" in reasons[0], "not finite" in reasons[1]] == [True, True]
    assert sqlite_db.rows() == [(1, 0.1, None)]


@pytest.mark.long
def test_mysql_needs_a_transactional_engine(mysql_db):
    mysql_db.sql("CREATE TABLE t (id INTEGER) ENGINE=MyISAM")
    with pytest.raises(Waiting, match="ENGINE=InnoDB"):
        mysql_db.write([{"id": 1}])


@pytest.mark.long
def test_duckdb_waits_for_another_process_and_releases_the_file_when_idle(duckdb_db):
    db = duckdb_db
    script = (
        "import duckdb, sys, time\nwhile True:\n"
        " try: connection = duckdb.connect(sys.argv[1]); break\n"
        " except duckdb.IOException: time.sleep(0.02)\n"
        "print(connection.sql('SELECT id FROM t').fetchall(), flush=True); sys.stdin.read()"
    )
    with Sidecar(db.directory) as sidecar:
        stage = sidecar.start(db.sink, db.config())
        stage.write([{"id": 1}])
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen([sys.executable, "-c", script, db.path], **pipes) as other:
            assert other.stdout.readline() == b"[(1,)]\n"
            with pytest.raises(Waiting, match="is open in another process"):
                stage.write([{"id": 2}], first=1)
        stage.write([{"id": 2}], first=1)
    assert db.rows() == [(1,), (2,)]


def test_duckdb_reads_no_other_file(duckdb_db):
    from conveyor_connectors import Policy
    from conveyor_connectors.duckdb.database import DuckdbBackend
    from conveyor_sdk import Busy

    db = duckdb_db
    (other := db.directory / "other.csv").write_text("id\n1\n")
    db.sql(f"CREATE VIEW t AS SELECT * FROM '{other}'")
    backend = DuckdbBackend(str(db.path), Policy(read=(str(db.path),)), writes=False)
    with pytest.raises(Busy, match="disabled"), closing(backend), backend.reading() as session:
        session.query("SELECT * FROM t")


def test_a_unique_value_can_move_between_rows_within_a_call(db):
    db.sql(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, mail VARCHAR(9) UNIQUE)",
        "INSERT INTO t VALUES (1, 'a'), (2, 'b')",
    )
    swap = [{"id": 1, "mail": "spare"}, {"id": 2, "mail": "a"}, {"id": 1, "mail": "b"}]
    assert db.write(swap, **UPSERT) == []
    assert db.rows() == [(1, "b"), (2, "a")]


def test_keys_that_the_collation_equates_stay_in_order(sqlite_db):
    sqlite_db.sql("CREATE TABLE t (id TEXT COLLATE NOCASE PRIMARY KEY, n INTEGER)")
    changes = [{"id": "A", "n": 1}, tombstone("a"), {"id": "b"}, {"id": "B", "n": 2}]
    assert sqlite_db.write([*changes, {"id": "b", "n": 3}], **UPSERT) == []
    assert sqlite_db.rows() == [("b", 3)]
