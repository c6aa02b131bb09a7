"""`mysql-cdc` against MariaDB, or against MySQL with `TEST_MYSQL_VERSION`."""

import os
import random
import re
from contextlib import closing
from functools import cached_property
from uuid import uuid4

import pytest
from harness.servers.mysql import connect, mysql_process

from conveyor_connectors.mysql.cdc.source import MysqlCdcSource
from conveyor_connectors.mysql.sink import MysqlSink
from conveyor_connectors.shared.change_records import BEFORE, JSON_NULLS, OPERATION, SOURCE, VERSION
from conveyor_connectors.shared.column_types import HEADER
from conveyor_connectors.testing import Sidecar, SourceConformance, Stopped, Waiting
from conveyor_connectors.testing.background import wait_until
from conveyor_sdk import Record
from conveyor_sdk.source_events import ReplicationLag

pytestmark = [pytest.mark.long, pytest.mark.servers]
IS_MYSQL = bool(os.environ.get("TEST_MYSQL_VERSION"))
TABLE = "CREATE TABLE t (id INT PRIMARY KEY, v TEXT); INSERT INTO t VALUES (1, 'a')"


class Database:
    def __init__(self, port, sidecar=None):
        self.port, self.sidecar, self.name = port, sidecar, f"d{uuid4().hex[:12]}"
        self.connection = connect(port)
        self.written = 0
        self.close = self.connection.close
        self.sql(f"CREATE DATABASE {self.name} CHARSET utf8mb4; USE {self.name}")

    def sql(self, script):
        with self.connection.cursor() as cursor:
            for statement in script.rstrip(";").split("; "):
                cursor.execute(statement)
            return list(cursor.fetchall())

    def config(self, user="root", port=None, **more):
        return {
            "url": f"mysql://{user}@127.0.0.1:{port or self.port}/{self.name}",
            "tables": ["t"],
            **more,
        }

    def open(self, resume=None, **more):
        return self.sidecar.start(MysqlCdcSource, self.config(**more)).open(resume)

    def copied(self, script=TABLE):
        """Create a table with one row, and return the position after its snapshot."""
        self.sql(script)
        with closing(self.open()) as reader:
            reader.read(1)
            self.sql("UPDATE t SET v = 'b'")
            return reader.read(2).positions

    @cached_property
    def sink(self):
        config = {"url": self.config()["url"], "mode": "changes", "table": "u"}
        return self.sidecar.start(MysqlSink, config)

    def write(self, result):
        """Apply a reader's records to the table `u`."""
        records = [
            Record(one.payload, key=one.key, headers=dict(one.headers)) for one in result.records
        ]
        written = self.sink.write(records, first=self.written)
        self.written += len(records)
        assert [one.reason for one in written.dead_letters] == []

    def mirrored(self, script=TABLE):
        """Like `copied`, and write the row to the table `u`."""
        self.sql(script)
        with closing(self.open()) as reader:
            reader.read(1)
            self.sql("UPDATE t SET v = 'b'")
            self.write(result := reader.read(2))
            return result.positions

    def problems(self, **more):
        found = self.sidecar.check(MysqlCdcSource, self.config(**more))
        return [one for one in found if one.status != "ok"]

    def purge(self):
        last = self.sql("FLUSH BINARY LOGS; SHOW BINARY LOGS")[-1][0]
        script = f"PURGE BINARY LOGS TO '{last}'; SHOW BINARY LOGS"
        wait_until(lambda: len(self.sql(script)) == 1, "the purge", 60)


@pytest.fixture(scope="module")
def port():
    with mysql_process(binlog=True) as (port, _):
        yield port


@pytest.fixture
def db(port, tmp_path):
    with Sidecar(tmp_path) as sidecar, closing(Database(port, sidecar)) as db:
        yield db


def changes(result):
    pairs = zip(result.records, result.rows, strict=True)
    return [(record.headers[OPERATION], *row.values()) for record, row in pairs]


class TestConformance(SourceConformance):
    connector = MysqlCdcSource
    promises = ("addresses", "secrets", "needs_order")

    @pytest.fixture(autouse=True)
    def _database(self, port):
        with closing(Database(port)) as self.db:
            user = self.db.name
            self.db.sql(f"CREATE USER {user} IDENTIFIED BY 'p@ss:word'")
            self.db.sql(f"GRANT SELECT, REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {user}")
            yield

    def create(self, place):
        self.db.sql(f"CREATE TABLE {place.name} (id BIGINT PRIMARY KEY, name LONGTEXT)")
        relay = place.relay("127.0.0.1", self.db.port)
        return self.db.config(self.db.name, relay, password="p@ss:word", tables=[place.name])

    def seed(self, place, rows):
        insert = f"INSERT INTO {place.name} VALUES (%(id)s, %(name)s)"
        self.db.connection.cursor().executemany(insert, rows)

    if not IS_MYSQL:

        def seed_unreadable(self, place):
            self.db.sql(f"INSERT INTO {place.name} VALUES (-1, X'EDA080')")

    def expire(self, place):
        self.db.purge()


DOCUMENTS = [
    "'null'",
    """'{"é": [1, -70000, 18446744073709551615, true, null, {}], "a": "\\\\n\\\\u0001\\\\"😀"}'""",
    "'[0.1, 1.0, -0.0, 1e14, 1e15, 1.5e300, 1e-7, 1e-15, 1e-16, 1234567890123456.7]'",
    "JSON_OBJECT('long', REPEAT('x', 70000), 'n', JSON_ARRAY(-5, 70000), 'm', -70000)",
    "JSON_ARRAY(1.50, DATE'2026-01-02', TIME'-01:02:03.5', TIMESTAMP'2026-01-02 03:04:05', X'61')",
]
TYPES = {
    "YEAR": ["0", "1901", "2155"],
    **{f"BIT({bits})": ["0", "1", str(2**bits - 1)] for bits in (1, 9, 64)},
    **{
        f"{size}INT{sign}": ["-1e30", "1e30", "0"]
        for size in ("TINY", "SMALL", "MEDIUM", "", "BIG")
        for sign in ("", " UNSIGNED")
    },
    "BOOLEAN": ["0", "1", "5"],
    **{name: ["0.1", "-0e0", "16777217", "-1e-30"] for name in ("FLOAT", "DOUBLE", "FLOAT(7,2)")},
    **{
        f"DECIMAL{size}": ["0", "-0.05", "1e70", "-1000000001.000000001"]
        for size in ("(65,30)", "(9,0)", "(4,4)", "(6,2) ZEROFILL")
    },
    "DATE": ["'0000-00-00'", "'2026-00-01'", "'0001-01-01'", "'9999-12-31'"],
    **{
        f"TIME({scale})": ["'-838:59:59'", "'-00:00:00.51'", "'24:00:00'", "'01:02:03.987654'"]
        for scale in (0, 1, 4, 6)
    },
    **{
        f"{name}({scale})": ["0", "'1970-01-02'", "'2037-12-31 23:59:58.987654'"]
        for name in ("DATETIME", "TIMESTAMP")
        for scale in (0, 2, 3, 6)
    },
    "GEOMETRY": ["ST_GeomFromText('LINESTRING(1 2, 3 4)', 4326)"],
    **{name: ["''", "X'00ff00'", "'a '"] for name in ("BINARY(16)", "VARBINARY(300)", "LONGBLOB")},
    **{name: ["''", "'é😀\\0 '"] for name in ("CHAR(5)", "CHAR(255)", "VARCHAR(9)", "MEDIUMTEXT")},
    **{
        f"CHAR(9) CHARSET {name}": ["'€é '", "'Ж日本～'", "'\\\\~'", "'\x81'"]
        for name in ("latin1", "cp1251", "ascii", "utf16", "utf32", "ucs2", "sjis", "gbk")
    },
    "ENUM('z','é','it''s') CHARSET latin1": ["'é'", "1", "3"],
    "SET('a','b','ü')": ["''", "'ü,a'"],
    "JSON": DOCUMENTS,
}
MARIADB_TYPES = {
    "UUID": ["'123e4567-e89b-12d3-a456-426614174000'", "'f47ac10b-58cc-4372-a567-0e02b2c3d479'"],
    "INET6": ["'::'", "'::ffff:1.2.3.4'", "'2001:db8:0:1:1:1:1:0'"],
    "INET4": ["'10.0.0.0'"],
    "TEXT COLLATE utf8mb4_uca1400_ai_ci UNIQUE": ["'é'"],
}


def test_every_type_is_identical_in_the_snapshot_the_binlog_and_a_copy(db):
    types = TYPES if IS_MYSQL else TYPES | MARIADB_TYPES
    columns = ", ".join(f"`{name}` {name} NULL" for name in types)
    db.sql("SET sql_mode = '', time_zone = '+05:30'")
    db.sql(f"CREATE TABLE t (id INT PRIMARY KEY, {columns}, twice INT AS (2 * id) VIRTUAL)")
    reader = db.open()
    assert changes(reader.read(1)) == [("schema",)]
    for n in range(6):
        values = ", ".join([*one, *["NULL"] * 6][n] for one in types.values())
        db.sql(f"INSERT INTO t VALUES ({n}, {values}, DEFAULT)")
    logged, copied = reader.read(7), db.open().read(6)
    for streamed, read in zip(logged.rows[1:], copied.rows[:6], strict=True):
        assert streamed == read
    for streamed, read in zip(logged.records[1:], copied.records[:6], strict=True):
        assert (streamed.headers[OPERATION], read.headers[OPERATION]) == ("insert", "snapshot")
        assert (streamed.key, streamed.payload) == (read.key, read.payload)
        for name in (HEADER, SOURCE, JSON_NULLS):
            assert streamed.headers.get(name) == read.headers.get(name)
    assert copied.records[0].headers[JSON_NULLS] == '["JSON"]'
    assert copied.rows[1]["TIMESTAMP(0)"] == "1970-01-01T18:30:00+00:00"

    db.write(logged)
    for name in types.keys() - {"JSON"}:
        source, copy = (db.sql(f"SELECT `{name}` FROM {one} ORDER BY id") for one in "tu")
        assert source == copy, name
    source, copy = ([row[:2] for row in db.sql(f"SHOW COLUMNS FROM {one}")] for one in "tu")
    assert set(source) - set(copy) == set()


def test_random_decimals_and_times_are_decoded_as_the_server_prints_them(db):
    rng = random.Random(1)
    sizes = [(digits, rng.randint(0, min(digits, 30))) for digits in range(1, 66)]
    types = [f"DECIMAL{one}" for one in sizes] + [f"TIME({n})" for n in range(7)]
    db.sql(f"CREATE TABLE t (id INT PRIMARY KEY, {', '.join(f'`{one}` {one}' for one in types)})")
    reader = db.open()
    reader.read(1)
    for n in range(50):
        values = [f"'{rng.randrange(1 - 10**p, 10**p)}e-{s}'" for p, s in sizes]
        values += [f"SEC_TO_TIME({rng.uniform(-2e5, 2e5):f})" for _ in range(7)]
        db.sql(f"INSERT IGNORE INTO t VALUES ({n}, {', '.join(values)})")
    assert reader.read(51).rows[1:] == db.open().read(50).rows[:50]


def test_resumes_at_every_change_of_a_transaction(db):
    resume = db.copied()
    db.sql(
        "BEGIN; INSERT INTO t VALUES (2, 'c'), (3, 'd'); UPDATE t SET id = 9 WHERE id = 1; "
        "SAVEPOINT s; DELETE FROM t; ROLLBACK TO s; DELETE FROM t WHERE id = 2; COMMIT; "
        "FLUSH BINARY LOGS; UPDATE t SET v = NULL WHERE id = 3"
    )
    whole = db.open(resume).read(6)
    assert changes(whole) == [
        *[("insert", 2, "c"), ("insert", 3, "d"), ("delete", 1, "b"), ("insert", 9, "b")],
        *[("delete", 2, "c"), ("update", 3, None)],
    ]
    versions = [one.headers[VERSION] for one in whole.records]
    assert versions == sorted(set(versions))
    for record in whole.records:
        result = db.open(resume).read(1)
        assert result.records == [record]
        resume = result.positions


def test_a_snapshot_resumes_at_every_row_of_an_awkward_key(db):
    db.sql("CREATE TABLE t (e ENUM('z','a'), b BINARY(2), `s%` CHAR(3), PRIMARY KEY (e, b, `s%`))")
    db.sql("INSERT INTO t VALUES (1, X'ff', 'a'''), (1, X'ff', 'B'), (2, '', 'é'), (2, 'x', '%')")
    resume = None
    for expected in ("a'", "B", "é", "%"):
        result = db.open(resume, batchSize=2).read(1)
        assert [row["s%"] for row in result.rows] == [expected]
        resume = result.positions


def test_a_crash_before_the_first_commit_misses_no_delete(db):
    db.copied()
    db.sql("DELETE FROM t")
    assert changes(db.open().read(3))[-1] == ("delete", 1, "b")


def test_old_rows_keep_their_columns_and_a_default_causes_a_new_copy(db):
    resume = db.copied()
    db.sql("UPDATE t SET v = 'c'; ALTER TABLE t ADD n INT FIRST; UPDATE t SET n = 5")
    db.sql("ALTER TABLE t ADD d INT DEFAULT 7; UPDATE t SET n = 6")
    before = [("update", 1, "c"), ("schema",), ("update", 5, 1, "c"), ("schema",)]
    row = (6, 1, "c", 7)
    assert changes(db.open(resume).read(6)) == [*before, ("snapshot", *row), ("update", *row)]
    assert changes(db.open(resume, afterAlter="continue").read(5)) == [*before, ("update", *row)]


MANY_LABELS = [f"'l{n}'" for n in range(300)]
EDGE_VALUES = {
    "emoji enum": ("ENUM('😀','😁') COLLATE utf8mb4_bin", "'😁'"),
    "emoji set": ("SET('😀','a')", "'😀,a'"),
    "labels by case": ("ENUM('a','A') COLLATE utf8mb4_bin", "'A'"),
    "labels by accent": ("SET('e','é') COLLATE utf8mb4_bin", "'é'"),
    "escaped label": (r"ENUM('a\\b\n','c')", "1"),
    "utf16 enum": ("ENUM('a','Ж') CHARSET utf16", "2"),
    "binary enum": ("ENUM('a','b') CHARSET binary", "2"),
    "long enum": (f"ENUM({','.join(MANY_LABELS)})", "300"),
    "full set": (f"SET({','.join(MANY_LABELS[:64])})", "'l0,l63'"),
    "five-byte set": (f"SET({','.join(MANY_LABELS[:33])})", "'l32'"),
    "empty member": ("SET('a','','b')", "7"),
    "latin1 tinytext": ("TINYTEXT CHARSET latin1", "REPEAT('€', 255)"),
    "gbk text": ("TEXT CHARSET gbk", "REPEAT('日', 32767)"),
    "latin1 varchar": ("VARCHAR(60000) CHARSET latin1", "REPEAT('é', 60000)"),
    "256-byte char": ("CHAR(64)", "REPEAT('😀', 64)"),
    "empty char": ("CHAR(0)", "''"),
    "utf16 ending in 0x20": ("CHAR(3) CHARSET utf16", "'†Ġ'"),
    "utf16le": ("CHAR(3) CHARSET utf16le", "'😀†'"),
    "swe7": ("CHAR(3) CHARSET swe7", "'Äö'"),
    "binary spaces": ("BINARY(3)", "'a  '"),
    "largest float": ("FLOAT", "3.402823466e38"),
    "smallest double": ("DOUBLE", "5e-324"),
    "largest double": ("DOUBLE", "-1.7976931348623157e308"),
    "scaled double": ("DOUBLE(20,3)", "-1234.567"),
    "zerofill": ("INT(8) ZEROFILL", "12"),
    "negative microsecond": ("TIME(6)", "'-00:00:00.000001'"),
    "last datetime": ("DATETIME(6)", "'9999-12-31 23:59:59.999999'"),
    "year zero": ("DATETIME(1)", "'0000-01-01 00:00:00.1'"),
}


@pytest.mark.parametrize("case", EDGE_VALUES)
def test_an_edge_value_is_decoded_and_copied(db, case):
    declared, value = EDGE_VALUES[case]
    db.sql(f"CREATE TABLE t (id INT PRIMARY KEY, v {declared})")
    reader = db.open()
    reader.read(1)
    db.sql(f"INSERT INTO t VALUES (1, {value})")
    logged = reader.read(2)
    assert logged.rows[1] == db.open().read(1).rows[0]
    db.write(logged)
    source, copy = (db.sql(f"SELECT CONVERT(v USING utf8mb4) FROM {one}") for one in "tu")
    assert source == copy


@pytest.mark.parametrize(
    ("removal", "records"),
    [
        ("ALTER TABLE t DROP v", 2),
        ("ALTER TABLE t RENAME COLUMN v TO w", 3),
        ("ALTER TABLE t CHANGE V w TEXT", 3),
        ("CREATE TABLE n (id INT PRIMARY KEY) SELECT 1 id; RENAME TABLE t TO o, n TO t", 3),
    ],
)
def test_a_reused_column_name_inherits_no_values(db, removal, records):
    resume = db.mirrored()
    db.sql(removal)
    with closing(db.open(resume, truncate="ignore")) as reader:
        reader.read(records - 1)
        db.sql("INSERT INTO t (id) VALUES (2)")
        db.write(result := reader.read(records))
    db.sql("ALTER TABLE t ADD v TEXT")
    with pytest.raises(Waiting, match=r"column 'v'.*snapshot: initial"):
        db.open(result.positions, snapshot="never").read(1)
    db.write(db.open(result.positions).read(3))
    assert db.sql("SELECT id, v FROM u ORDER BY id") == [(1, None), (2, None)]


@pytest.mark.parametrize(
    ("old", "new", "value"),
    [
        ("FLOAT", "DOUBLE", "0.1"),
        ("DOUBLE(8,2)", "DOUBLE", "0.12345"),
        ("ENUM('a','b')", "VARCHAR(9)", "'2'"),
        ("ENUM('5','6')", "ENUM('5','6','1')", "'1'"),
        ("SET('a','b')", "SET('b','a')", "'b,a'"),
        ("BINARY(4)", "VARBINARY(4)", "'a'"),
        ("CHAR(4)", "VARCHAR(4)", "'a '"),
        ("YEAR", "INT", "5"),
    ],
)
def test_a_copy_with_the_former_type_alters_no_value(db, old, new, value):
    db.sql(f"CREATE TABLE t (id INT PRIMARY KEY, v {old})")
    reader = db.open()
    db.write(reader.read(1))
    db.sql(f"ALTER TABLE t MODIFY v {new}; INSERT INTO t VALUES (1, {value})")
    result = reader.read(4)
    with pytest.raises(Waiting, match="Change its type"):
        db.write(result)
    db.sql(f"ALTER TABLE u MODIFY v {new}")
    del result.records[0]
    db.write(result)
    assert db.sql("SELECT v FROM u") == db.sql("SELECT v FROM t")


def test_a_new_name_after_a_dropped_column_causes_no_copy(db):
    resume = db.copied()
    db.sql("ALTER TABLE t DROP v; ALTER TABLE t ADD w INT; DELETE FROM t")
    assert changes(db.open(resume).read(3))[2] == ("delete", 1, None)


def test_an_alter_of_key_values_waits_or_replaces_the_copy(db):
    resume = db.mirrored(TABLE.replace("id INT", "id DECIMAL(4,2)").replace("(1,", "(1.26,"))
    db.sql("ALTER TABLE t MODIFY id DECIMAL(4,1)")
    for choice in ("stop", "ignore"):
        with pytest.raises(Waiting, match=r"key of table t.*truncate: apply"):
            db.open(resume, truncate=choice).read(1)
    db.write(db.open(resume, truncate="apply").read(2))
    assert db.sql("SELECT id, v FROM u") == db.sql("SELECT id, v FROM t")


def test_a_harmless_alter_of_the_key_can_be_confirmed(db):
    resume = db.copied()
    db.sql("ALTER TABLE t MODIFY id BIGINT")
    with pytest.raises(Waiting) as waiting:
        db.open(resume).read(1)
    gtids = re.findall(r"add '(.*?)' to keysUnchangedAt", str(waiting.value))
    result = db.open(resume, keysUnchangedAt=gtids).read(2)
    assert changes(result) == [("schema",), ("snapshot", 1, "b")]


def test_a_copy_waits_when_the_key_has_other_columns(db):
    resume = db.mirrored()
    db.sql("ALTER TABLE t ADD n INT NOT NULL, DROP PRIMARY KEY, ADD PRIMARY KEY (id, n)")
    db.sql("INSERT INTO t VALUES (1, 'c', 1)")
    result = db.open(resume, truncate="apply").read(3)
    with pytest.raises(Waiting, match="no key column"):
        db.write(result)
    db.sql("DROP TABLE u")
    db.write(result)
    assert db.sql("SELECT id, v, n FROM u") == db.sql("SELECT * FROM t")


@pytest.mark.parametrize(("event", "choice"), [("DELETE", "ignore"), ("UPDATE", "ignore-updates")])
def test_a_cascade_needs_an_opt_in(db, event, choice):
    resume = db.copied(TABLE.replace("TEXT", "TEXT COMMENT 'no ON DELETE CASCADE here'"))
    action = f"ON {event} CASCADE"
    db.sql("CREATE TABLE p (id INT PRIMARY KEY) SELECT 1 id")
    db.sql(f"ALTER TABLE t ADD CONSTRAINT f FOREIGN KEY (id) REFERENCES p (id) {action}")
    with pytest.raises(Waiting, match=f"{action}.*cascades: {choice} "):
        db.open().read(1)
    assert [one.status for one in db.problems(cascades="ignore")] == ["warning"]
    assert bool(db.problems(cascades="ignore-updates")) == (event == "DELETE")
    assert changes(db.open(resume, cascades=choice).read(1)) == [("schema",)]
    db.sql("ALTER TABLE t DROP FOREIGN KEY f")
    with pytest.raises(Waiting, match=action):  # It may have changed rows in the meantime.
        db.open(resume).read(1)


def test_statements_are_read_with_the_settings_of_their_session(db):
    db.sql(TABLE.replace(" t ", " é€ "))
    reader = db.open(tables=["é€"], truncate="apply")
    reader.read(1)
    db.sql("SET sql_mode = NO_BACKSLASH_ESCAPES, auto_increment_increment = 2")
    db.sql(r"ALTER TABLE é€ ADD d TEXT COMMENT 'c:\', ADD e CHAR DEFAULT 'x'")
    assert changes(reader.read(3))[2] == ("snapshot", 1, "a", None, "x")
    db.connection.set_character_set("latin1")
    db.sql("TRUNCATE `é€`")
    assert changes(reader.read(4))[3] == ("truncate",)


def test_hidden_columns_and_the_old_row(db):
    index = "INDEX ((id + 1))" if IS_MYSQL else "UNIQUE (v)"
    columns = f"id INT NOT NULL UNIQUE, v TEXT, i INT DEFAULT 4 INVISIBLE, {index}"
    resume = db.copied(f"CREATE TABLE t ({columns}); INSERT INTO t VALUES (1, 'a')")
    db.sql("UPDATE t SET v = 'c'")
    result = db.open(resume, before="true").read(1)
    assert result.rows == db.open().read(1).rows == [{"id": 1, "v": "c", "i": 4}]
    assert result.records[0].headers[BEFORE] == '{"id":1,"v":"b","i":4}'
    assert BEFORE not in db.open(resume).read(1).records[0].headers


def test_truncate_waits_for_a_decision(db):
    resume = db.copied()
    db.sql("TRUNCATE t; INSERT INTO t VALUES (2, 'c')")
    with pytest.raises(Waiting, match="Set truncate: apply"):
        db.open(resume).read(1)
    for choice, first in (("apply", "truncate"), ("ignore", "schema")):
        assert changes(db.open(resume, truncate=choice).read(2)) == [(first,), ("insert", 2, "c")]


def test_a_swapped_table_is_copied_again(db):
    resume = db.copied()
    db.sql("CREATE TABLE u (id INT PRIMARY KEY) PARTITION BY HASH (id) PARTITIONS 2 SELECT 5 AS id")
    db.sql("RENAME TABLE t TO old, u TO t")
    reader = db.open(resume, truncate="apply")
    assert changes(reader.read(2)) == [("truncate",), ("snapshot", 5)]
    db.sql("UPDATE t SET id = 6")
    assert changes(reader.read(4))[2:] == [("delete", 5), ("insert", 6)]


def test_an_idle_source_advances_and_a_purged_position_stops(db):
    resume = db.copied()
    db.sql("CREATE TABLE other (v LONGTEXT); INSERT INTO other VALUES (REPEAT('x', 9000000))")
    db.sql("UPDATE other SET v = REPEAT('y', 9000000)")  # The event spans two packets.
    ((end,),) = db.sql(f"SELECT @@global.{'gtid_executed' if IS_MYSQL else 'gtid_binlog_pos'}")
    with closing(db.open(resume)) as reader:
        idle = reader.read_until(lambda one: end in str(one.positions), "an advance").positions
    db.purge()
    db.sql("DELETE FROM t")
    assert changes(db.open(idle).read(1)) == [("delete", 1, "b")]
    with pytest.raises(Stopped, match=r"purged.*conveyor seek"):
        db.open(resume).read(1)


def test_the_lag_grows_while_the_pipeline_is_blocked(db, monkeypatch):
    lags = [ReplicationLag()]
    monkeypatch.setattr(ReplicationLag, "report", lambda lag: lags.append(lag))
    reader = db.open(db.copied())
    db.sql("FLUSH BINARY LOGS; DELETE FROM t")
    reader.read(1)
    for n in range(300):
        db.sql(f"INSERT INTO t VALUES ({n}, REPEAT('x', 60000))")
    wait_until(lambda: bool(lags[-1].seconds and lags[-1].unread_bytes), "a lag", 60)
    reader.read(301)
    wait_until(lambda: lags[-1] == ReplicationLag(0, 0), "no lag", 60)


COMPRESSED = (
    "SET binlog_transaction_compression = ON; UPDATE t SET v = REPEAT('x', 999)"
    if IS_MYSQL
    else "SET GLOBAL log_bin_compress = ON; UPDATE t SET v = REPEAT('x', 999); "
    "SET GLOBAL log_bin_compress = OFF"
)
UNREADABLE = {
    "binlog_format": "SET binlog_format = STATEMENT; DELETE FROM t",
    "binlog_row_image": "SET binlog_row_image = MINIMAL; DELETE FROM t",
    "binlog_row_metadata": "SET GLOBAL binlog_row_metadata = MINIMAL; DELETE FROM t; "
    "SET GLOBAL binlog_row_metadata = FULL",
    "XA": "XA START 'x'; DELETE FROM t; XA END 'x'; XA PREPARE 'x'; XA ROLLBACK 'x'",
    "compress": COMPRESSED,
    "rolled back": "CREATE TABLE m (n INT) ENGINE=MyISAM; BEGIN; INSERT INTO m VALUES (1); "
    "UPDATE t SET v = 'c'; SAVEPOINT s; DELETE FROM t; ROLLBACK TO s; COMMIT",
}
if IS_MYSQL:  # It removes those rows from the binlog.
    del UNREADABLE["rolled back"]


@pytest.mark.parametrize("reason", UNREADABLE)
def test_a_change_that_cannot_be_captured_stops_the_source(db, reason):
    resume = db.copied()
    db.sql(UNREADABLE[reason])
    with pytest.raises(Stopped, match=reason):
        db.open(resume).read(3)


@pytest.mark.xfail(IS_MYSQL, reason="MySQL cannot store surrogates", run=False)
def test_invalid_unicode_in_the_binlog_is_a_dead_letter(db):
    resume = db.copied()
    db.sql("INSERT INTO t VALUES (2, X'EDA080'), (3, 'c')")
    result = db.open(resume).read(2)
    assert changes(result) == [("insert", 3, "c")]
    assert "key [2]: column 'v'" in result.dead_letters[0].reason


def test_the_remedies_of_the_check_fix_the_server(db):
    db.sql(f"{TABLE}; CREATE USER {db.name}; GRANT INSERT ON t TO {db.name}")
    db.sql("SET GLOBAL binlog_format = MIXED, GLOBAL binlog_row_metadata = MINIMAL")
    if IS_MYSQL:
        db.sql("SET GLOBAL gtid_mode = ON_PERMISSIVE; SET GLOBAL gtid_mode = OFF_PERMISSIVE")
    with pytest.raises(Waiting, match="binlog_format = 'ROW'"):
        db.open().read(1)
    problems = db.problems(user=db.name)
    for one in problems:
        db.sql(one.remedy)
    assert len(problems) == 4 + IS_MYSQL
    assert db.problems(user=db.name) == []
    assert changes(db.open(user=db.name).read(1)) == [("snapshot", 1, "a")]


def test_the_check_names_tables_that_cannot_be_copied_exactly(db):
    tables = {
        "no primary key": "(id INT)",
        "ON DELETE CASCADE": "(id INT PRIMARY KEY, FOREIGN KEY (id) "
        "REFERENCES t (id) ON DELETE CASCADE)",
    }
    if not IS_MYSQL:
        tables["unsupported type"] = "(id INT PRIMARY KEY, v TEXT COMPRESSED)"
        tables["system-versioned"] = "(id INT PRIMARY KEY) WITH SYSTEM VERSIONING"
    assert "does not exist" in db.problems()[0].message
    db.sql(TABLE)
    for n, (reason, definition) in enumerate(tables.items()):
        db.sql(f"CREATE TABLE t{n} {definition}")
        assert reason in db.problems(tables=[f"t{n}"])[0].message
        with pytest.raises(Waiting, match=reason):
            db.open(tables=[f"t{n}"]).read(1)


def test_a_position_survives_a_failover_unless_the_replica_lags(tmp_path):
    with (
        mysql_process(binlog=True) as (old, primary),
        mysql_process(binlog=True) as (new, _),
        Sidecar(tmp_path) as sidecar,
        closing(Database(old, sidecar)) as db,
        connect(new) as replica,
    ):
        resume = db.copied()
        db.sql("UPDATE t SET v = 'c'")
        ahead = db.open(resume)
        ahead.read(1)
        db.connection = replica
        options = f"MASTER_HOST = '127.0.0.1', MASTER_PORT = {old}, MASTER_USER = 'root'"
        if IS_MYSQL:
            db.sql(
                f"CHANGE REPLICATION SOURCE TO {options.replace('MASTER', 'SOURCE')}, "
                "SOURCE_AUTO_POSITION = 1"
            )
        else:
            db.sql(f"CHANGE MASTER TO {options}, MASTER_USE_GTID = slave_pos")
        db.sql("START REPLICA")
        exists = f"SELECT 1 FROM information_schema.tables WHERE table_schema = '{db.name}'"
        updated = f"USE {db.name}; SELECT 1 FROM t WHERE v = 'c'"
        wait_until(lambda: bool(db.sql(exists) and db.sql(updated)), "the replica", 60)
        db.sql("STOP REPLICA")
        with connect(old, db.name) as lost:
            lost.query("UPDATE t SET v = 'lost'")
        ahead.read(2)
        primary.stop()
        with pytest.raises(Stopped, match="already read"):
            db.open(ahead.result.positions, port=new).read(1)
        db.sql("DELETE FROM t")
        assert changes(db.open(resume, port=new).read(2)) == [
            ("update", 1, "c"),
            ("delete", 1, "c"),
        ]
        with pytest.raises(Stopped, match="already read"):
            db.open(ahead.result.positions, port=new).read(1)
