import json
from datetime import UTC, datetime, timedelta

import pytest

from conveyor_connectors.testing import Sidecar, Stopped, Waiting


def ids(result):
    return [row["id"] for row in result.rows]


def timed(db, *rows):
    """Add rows by ID and age in minutes to a table with the cursor `at`."""
    kind = "TIMESTAMPTZ" if db.dialect in ("postgres", "duckdb") else "TIMESTAMP"
    zone = "+00" if kind == "TIMESTAMPTZ" else ""
    db.sql(f'CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, "at" {kind} NOT NULL)')
    for key, minutes in rows:
        moment = datetime.now(UTC) - timedelta(minutes=minutes)
        db.sql(f"INSERT INTO t VALUES ({key}, '{moment:%Y-%m-%d %H:%M:%S}{zone}')")


def test_resuming_among_equal_cursors_loses_and_repeats_nothing(db):
    db.sql(
        "CREATE TABLE t (a VARCHAR(9), id BIGINT, v DECIMAL(9,2) NOT NULL, PRIMARY KEY (a, id))",
        f"INSERT INTO t VALUES ('x', {2**62 + 1}, 9), ('x', {2**62}, 9), ('y''%', 1, 9),"
        " ('a', 2, 10), ('z', 3, 1)",
    )
    config = {"cursor": "v", "batchSize": "2"}
    result = db.read(**config)
    assert ids(result) == [3, 2**62, 2**62 + 1, 1, 2]
    assert result.records[0].key == b'["z",3]'
    for count, position in enumerate(result.positions, 1):
        assert ids(db.read(position, **config)) == ids(result)[count:]
    db.sql("UPDATE t SET v = 11 WHERE id = 3")
    assert db.read(result.positions[-1], columns=["id"], **config).rows == [{"id": 3}]


def test_settle_holds_back_recent_rows(db):
    timed(db, (1, 60), (2, 1))
    result = db.read(cursor="at", settle="30m", eventTime="at")
    assert ids(result) == [1]
    age = datetime.now(UTC) - result.records[0].event_time.ToDatetime(UTC)
    assert timedelta(minutes=60) <= age < timedelta(minutes=70)
    timed(db, (3, 20))
    assert ids(db.read(result.positions[-1], cursor="at", settle="10s")) == [3, 2]


def test_lookback_finds_a_late_row_and_does_not_move_the_position_back(db):
    timed(db, (1, 120), (2, 10))
    config = {"cursor": "at", "lookback": "30m", "batchSize": "1"}
    position = db.read(**config).positions[-1]
    timed(db, (3, 20), (4, 60), (5, 1))
    result = db.read(position, **config)
    assert ids(result) == [3, 2, 5]
    assert result.positions[:2] == [position] * 2


def test_polling_does_not_repeat_the_unchanged_rows_of_the_window(sqlite_db):
    db = sqlite_db
    timed(db, (1, 10))
    with Sidecar(db.directory) as sidecar:
        config = db.config(cursor="at", lookback="1h", interval="10ms")
        reader = sidecar.start(db.source, config).open()
        assert ids(reader.read(1)) == [1]
        for key in (2, 3):
            timed(db, (key, 20))
            assert ids(reader.read(key))[-1] == key


def test_check_and_the_source_name_what_the_table_lacks(db):
    db.sql("CREATE TABLE t (id INTEGER NOT NULL, v INTEGER)")
    with pytest.raises(Waiting, match="no primary key"):
        db.read()
    db.sql("CREATE TABLE u (id INTEGER PRIMARY KEY, v INTEGER, w INTEGER NOT NULL)")
    with pytest.raises(Waiting, match="the cursor 'v' allows nulls"):
        db.read(table="u", cursor="v")
    with pytest.raises(Waiting, match="need a timestamp"):
        db.read(table="u", cursor="w", settle="1s")
    assert "NOT NULL" in db.problems(db.source, table="u", cursor="v")[0].remedy
    assert "does not exist" in db.problems(db.source, table="absent")[0].message
    if db.dialect != "duckdb":
        (problem,) = db.problems(db.source, table="u", cursor="w")
        db.sql(problem.remedy)
    assert db.problems(db.source, table="u", cursor="w") == []


def test_a_changed_primary_key_stops_the_source(sqlite_db):
    sqlite_db.sql("CREATE TABLE t (id INTEGER PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    position = sqlite_db.read().positions[-1]
    sqlite_db.sql("DROP TABLE t", "CREATE TABLE t (other INTEGER PRIMARY KEY)")
    with pytest.raises(Stopped, match="conveyor seek"):
        sqlite_db.read(position)


def test_binary_and_overlong_keys(sqlite_db):
    db = sqlite_db
    db.sql("CREATE TABLE t (id BLOB PRIMARY KEY)")
    db.sql("INSERT INTO t VALUES (X'00'), (zeroblob(2000)), (X'ff'), (X'ff00')")
    result = db.read(batchSize="1")
    assert [one.key for one in result.records] == [b"\0", bytes(2000), b"\xff", b"\xff\0"]
    assert [len(db.read(one).rows) for one in result.positions] == [3, 3, 1, 0]


def test_a_source_needs_only_select(server_db):
    db = server_db
    db.sql("CREATE TABLE t (id INTEGER PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    if db.dialect == "postgres":
        db.sql(f"CREATE ROLE {db.name} LOGIN")
    else:
        db.sql("CREATE TABLE other (id INTEGER)", f"CREATE USER {db.name}")
        db.sql(f"GRANT SELECT ON other TO {db.name}")
    with pytest.raises(Waiting, match="denied"):
        db.read(url=db.url(db.name))
    (problem,) = db.problems(db.source, url=db.url(db.name))
    assert problem.remedy.startswith("GRANT SELECT ON")
    db.sql(problem.remedy)
    assert ids(db.read(url=db.url(db.name))) == [1]


@pytest.mark.parametrize("dialect", ["sqlite", "duckdb"])
def test_a_source_neither_creates_nor_changes_its_file(request, dialect):
    db = request.getfixturevalue(f"{dialect}_db")
    with pytest.raises(Waiting, match="does not exist"):
        db.read()
    assert not db.path.exists()
    db.sql("CREATE TABLE t (id INTEGER PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    before = db.path.read_bytes()
    assert ids(db.read()) == [1]
    assert db.path.read_bytes() == before


def test_postgresql_values_do_not_depend_on_the_servers_settings(postgres_db):
    db = postgres_db
    settings = ("DateStyle = 'SQL, DMY'", "TimeZone = 'Asia/Kolkata'", "extra_float_digits = -3")
    db.sql(
        *(f"ALTER DATABASE {db.name} SET {one}" for one in settings),
        "CREATE TABLE t (id int PRIMARY KEY, at timestamptz, x float8, n numeric[], gap interval)",
        "INSERT INTO t VALUES (1, '2024-02-01 00:00Z', 0.30000000000000004, '{1.10}', '1 mon'),"
        " (2, 'infinity', 0, NULL, NULL), (3, NULL, 'NaN', NULL, NULL)",
    )
    result = db.read()
    assert result.records[0].payload == (
        b'{"id":1,"at":"2024-02-01T00:00:00+00:00","x":0.30000000000000004,'
        b'"n":[1.10],"gap":"1 mon"}'
    )
    assert result.rows[1]["x"] == "NaN"
    (letter,) = result.dead_letters
    assert "table t, key id=2: column 'at' has 'infinity'" in letter.reason


@pytest.mark.long
def test_mysql_types(mysql_db):
    db = mysql_db
    db.sql(
        "CREATE TABLE t (id BIGINT UNSIGNED PRIMARY KEY, day DATE, x FLOAT, b BIT(9), f TINYINT(1),"
        " e ENUM('b', 'a') NOT NULL, y YEAR)",
        f"INSERT INTO t VALUES ({2**64 - 1}, NULL, 16777216, 257, 5, 'a', 2024),"
        " (1, '0000-00-00', 0, 0, 0, 'b', NULL)",
    )
    result = db.read()
    assert result.rows == [
        {"id": str(2**64 - 1), "day": None, "x": 16777216, "b": "257", "f": 5, "e": "a", "y": 2024}
    ]
    assert "table t, key id=1: column 'day' has '0000-00-00'" in result.dead_letters[0].reason
    with pytest.raises(Waiting, match="cannot be paged by column 'e'"):
        db.read(cursor="e")


def test_sqlite_values_are_emitted_as_they_are_stored(sqlite_db):
    db = sqlite_db
    db.sql(
        "CREATE TABLE t (id TEXT PRIMARY KEY, n INTEGER, at DATETIME, loose)",
        "INSERT INTO t VALUES ('a', 'many', 1700000000, 1.5),"
        " ('b' || CAST(X'ff' AS TEXT), 1, 1, 1),"
        " ('c', 2, '2024-01-01 10:00:00', NULL)",
    )
    result = db.read(batchSize="1")
    assert result.rows == [
        {"id": "a", "n": "many", "at": 1700000000, "loose": 1.5},
        {"id": "c", "n": 2, "at": "2024-01-01T10:00:00", "loose": None},
    ]
    types = json.loads(result.records[0].headers["conveyor-columns"])
    assert types == {"id": "text", "n": "text", "at": "integer", "loose": "float"}
    assert "not valid UTF-8" in result.dead_letters[0].reason
    db.sql("INSERT INTO t (id) VALUES (NULL)")
    with pytest.raises(Waiting, match="a null in its primary key"):
        db.read()


def test_a_position_keeps_every_digit_of_a_timestamp(db):
    kind = {"duckdb": "TIMESTAMP_NS", "mysql": "DATETIME(6)"}.get(db.dialect, "TIMESTAMP")
    start = "2024-01-01 00:00:00." + ("12345678" if db.dialect == "duckdb" else "12345")
    db.sql(
        f'CREATE TABLE t (id INTEGER PRIMARY KEY, "at" {kind} NOT NULL)',
        f"INSERT INTO t VALUES (2, '{start}1'), (1, '{start}2')",
    )
    result = db.read(cursor="at")
    assert result.rows[0] == {"id": 2, "at": f"{start}1".replace(" ", "T")}
    assert [ids(db.read(one, cursor="at")) for one in result.positions] == [[1], []]
