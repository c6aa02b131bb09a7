import json

import psycopg
import pytest

from conveyor_connectors.shared.change_records import (
    BEFORE,
    JSON_NULLS,
    OMITTED,
    OPERATION,
    SOURCE,
    TABLE,
    VERSION,
    parse_source,
)
from conveyor_connectors.testing import Stopped, Waiting

pytestmark = [pytest.mark.long, pytest.mark.servers]

LARGE = "x" * 10_000
TYPES = {
    "bigint": ("9223372036854775807", 2**63 - 1),
    "numeric(30,2)": ("12345678901234567890.1", "12345678901234567890.10"),
    "numeric": ("NaN", "NaN"),
    "real": ("-Infinity", "-Infinity"),
    "float8": ("0.30000000000000004", 0.1 + 0.2),
    "bool": ("no", False),
    "char(3)": ("é", "é  "),
    "bytea": (r"\x00ff", "AP8="),
    "date": ("0044-03-15 BC", "0044-03-15 BC"),
    "time": ("24:00", "24:00:00"),
    "timestamp": ("infinity", "infinity"),
    "timestamp(0)": ("0044-03-15 12:00 BC", "0044-03-15 12:00:00 BC"),
    "timestamptz": ("2024-01-02 03:04:05.6+02", "2024-01-02T01:04:05.600000+00:00"),
    "interval": ("1 day 2 hours", "1 day 02:00:00"),
    "json": ('{"a":\n 123456789012345678901}', {"a": 123456789012345678901}),
    "jsonb": ("null", None),
    "int[]": ("[0:1]={1,NULL}", "[0:1]={1,NULL}"),
    "inet": ("10.0.0.1", "10.0.0.1"),
    "mood": ("calm", "calm"),
    "pair": ("(,)", "(,)"),
    "price": ("1", "1.00"),
}


def events(result):
    pairs = zip(result.records, result.rows, strict=True)
    return [(record.headers[OPERATION], *row.values()) for record, row in pairs]


def test_the_snapshot_and_the_stream_agree_on_every_type(db):
    columns = ", ".join(f'"{name}" {name}' for name in TYPES)
    values = ", ".join(f"'{text}'" for text, _ in TYPES.values())
    unusual = ("DateStyle = German", "TimeZone = 'Asia/Tokyo'", "bytea_output = escape")
    db.sql(
        "CREATE TYPE mood AS ENUM ('calm'); CREATE TYPE pair AS (a int, b int)",
        "CREATE DOMAIN amount AS numeric(5,2); CREATE DOMAIN price AS amount",
        f'CREATE TABLE "A %s" ({columns}, PRIMARY KEY (bytea, timestamptz, mood))',
        f'INSERT INTO "A %s" VALUES ({values})',
        *(f"ALTER DATABASE {db.name} SET {one}" for one in unusual),
    )
    reader = db.open(tables=['"A %s"'], batchSize=1)
    reader.read(1)
    db.sql('UPDATE "A %s" SET bool = false')
    copied, updated = reader.read(2).records
    assert reader.result.rows[0] == {name: value for name, (_, value) in TYPES.items()}
    assert (copied.payload, copied.key) == (updated.payload, updated.key)
    assert copied.headers[VERSION] < updated.headers[VERSION]
    assert copied.headers[JSON_NULLS] == updated.headers[JSON_NULLS] == '["jsonb"]'
    native = parse_source(updated.headers[SOURCE]).native
    assert (native["price"], native["int[]"]) == ("numeric(5,2)", "integer[]")
    assert "mood" not in native


def test_resumes_after_any_change_although_row_lsns_repeat_and_go_back(db):
    reader = db.streaming()
    with psycopg.connect(db.url) as earlier:
        with earlier.cursor().copy("COPY t FROM STDIN") as copy:
            copy.write("1\ta\n2\tb\n")
        db.sql("INSERT INTO t VALUES (3, 'c')", "BEGIN; DELETE FROM t; ROLLBACK")
        earlier.execute("UPDATE t SET id = 4 WHERE id = 1; DELETE FROM t WHERE id = 2")
    whole = reader.read(6)
    assert events(whole) == [
        *[("insert", 3, "c"), ("insert", 1, "a"), ("insert", 2, "b")],
        *[("delete", 1), ("insert", 4, "a"), ("delete", 2)],
    ]
    versions = [one.headers[VERSION] for one in whole.records]
    assert versions == sorted(set(versions))
    for step in reader.steps:
        assert db.open(step.positions).read(6 - step.rows).records == whole.records[step.rows :]


@pytest.mark.parametrize("identity", ["DEFAULT", "FULL"])
def test_an_unchanged_large_value_is_never_null(db, identity):
    db.sql(
        f"ALTER TABLE t ALTER v SET STORAGE EXTERNAL, ADD n int, REPLICA IDENTITY {identity}",
        f"INSERT INTO t VALUES (1, '{LARGE}', 0)",
    )
    reader = db.streaming(before=True)
    db.sql("UPDATE t SET n = 1", "UPDATE t SET id = 2")
    update, _, insert = events(reader.read(3))
    headers = reader.result.records[0].headers
    assert insert == ("insert", 2, LARGE, 1)
    if identity == "FULL":
        assert (update, json.loads(headers[BEFORE])["n"]) == (("update", 1, LARGE, 1), 0)
    else:
        assert (update, headers[OMITTED]) == (("update", 1, 1), '["v"]')


def test_a_large_key_is_paged_and_is_part_of_every_update(db):
    db.sql(
        "CREATE TABLE u (id text PRIMARY KEY, n int); ALTER TABLE u ALTER id SET STORAGE EXTERNAL",
        "INSERT INTO u SELECT repeat(n::text, 2500), n FROM generate_series(1, 2) n",
    )
    reader = db.open(tables="u", batchSize=1)
    reader.read(2)
    db.sql("UPDATE u SET n = 3 WHERE n = 2")
    assert events(reader.read(3))[1:] == [("snapshot", "2" * 2500, 2), ("update", "2" * 2500, 3)]


def test_writes_during_an_interrupted_snapshot_converge(db):
    db.sql("INSERT INTO t SELECT n, n FROM generate_series(1, 9) n")
    first = db.open(batchSize=2).read(4)
    db.sql(
        "UPDATE t SET id = 0 WHERE id = 9; UPDATE t SET id = 20 WHERE id = 1",
        "DELETE FROM t WHERE id IN (2, 7); UPDATE t SET v = 'new' WHERE id IN (3, 6)",
    )
    rest = events(db.open(first.positions).read(12))
    assert rest[0] == ("snapshot", 5, "5")
    latest = {key: values for _, key, *values in events(first) + rest}
    assert {(key, *row) for key, row in latest.items() if row} == set(db.sql("TABLE t"))


def test_an_added_column_is_announced_with_the_value_of_older_rows(db):
    reader = db.open()
    assert events(reader.read(1)) == [("schema",)]
    db.sql("ALTER TABLE t ADD n int DEFAULT 7, ADD tags text[] DEFAULT '{a}', ADD plain int")
    announced = parse_source(reader.read(2).records[1].headers[SOURCE])
    assert announced.backfill == {"n": 7, "tags": "{a}"}
    db.sql("INSERT INTO t VALUES (1)")
    assert events(reader.read(3))[1:] == [("schema",), ("insert", 1, None, 7, "{a}", None)]


@pytest.mark.parametrize(
    "change", ["ADD n serial", "RENAME v TO w", "ALTER v TYPE int USING length(v)"]
)
def test_a_table_whose_rows_changed_without_wal_is_copied_again(db, change):
    db.sql("INSERT INTO t VALUES (1, 'a')")
    first = db.open().read(1)
    reader = db.open(first.positions)
    db.sql("UPDATE t SET v = 'bc'")
    positions = reader.read(1).positions
    db.stop()
    db.sql("UPDATE t SET v = 'def'", f"ALTER TABLE t {change}")
    result = db.open(positions).read(2)
    assert events(result) == [("update", 1, "def"), ("snapshot", *db.sql("TABLE t")[0])]
    assert result.records[0].headers[VERSION] <= result.records[1].headers[VERSION]


def test_partitions_appear_as_their_root(db):
    db.sql(
        "CREATE TABLE p (id int PRIMARY KEY, v text) PARTITION BY RANGE (id)",
        "CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (10); INSERT INTO p VALUES (1, 'a')",
    )
    reader = db.open(tables="p")
    reader.read(1)
    db.sql(
        "CREATE TABLE p2 (v text, id int NOT NULL); ALTER TABLE p ATTACH PARTITION p2 DEFAULT",
        "UPDATE p SET id = 11",
    )
    assert events(reader.read(3)) == [("snapshot", 1, "a"), ("delete", 1), ("insert", 11, "a")]
    assert {one.headers[TABLE] for one in reader.result.records} == {"public.p"}


def test_an_added_table_is_copied_after_its_open_transactions(db):
    db.sql("CREATE TABLE u (id int PRIMARY KEY); INSERT INTO t VALUES (1, 'a')")
    first = db.open().read(1)
    with psycopg.connect(db.url) as writer:
        writer.execute("INSERT INTO u VALUES (5)")
        reader = db.open(first.positions, tables=["u", "t"])
        reader.read_until(lambda result: result.positions != first.positions, "the publication")
    assert events(reader.read(1))[0] == ("snapshot", 5)


def test_truncate_waits_for_a_decision(db):
    reader = db.streaming()
    db.sql("TRUNCATE t; INSERT INTO t VALUES (1, 'a')")
    with pytest.raises(Waiting, match=r"public\.t was truncated"):
        reader.read(1)
    positions, insert = reader.result.positions, ("insert", 1, "a")
    assert events(db.open(positions, truncate="ignore").read(1)) == [insert]
    assert events(db.open(positions, truncate="apply").read(2)) == [("truncate",), insert]
    again = db.open(seek=True, truncate="apply").read(2)
    assert events(again) == [("truncate",), ("snapshot", 1, "a")]


@pytest.mark.parametrize(
    ("statement", "reason"),
    [
        ("DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY)", "has replaced another table"),
        ("ALTER PUBLICATION p DROP TABLE t", "not published"),
        ("DROP PUBLICATION p", "not published"),
        ("ALTER PUBLICATION p DROP TABLE t; ALTER PUBLICATION p ADD TABLE t", "not published"),
    ],
)
def test_a_table_that_leaves_the_stream_stops_the_source(db, statement, reason):
    reader = db.streaming(publication="p")
    db.sql(statement)
    with pytest.raises(Stopped, match=reason):
        reader.read(1)
