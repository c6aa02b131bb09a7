"""`mode: changes` in each dialect."""

import random

import msgspec
import pyarrow as pa
import pytest

from conveyor_connectors.map.transform import Map
from conveyor_connectors.shared.change_records import (
    BEFORE,
    JSON_NULLS,
    OMITTED,
    SOURCE,
    VERSION,
    SourceTable,
    version,
)
from conveyor_connectors.testing import Sidecar, Waiting, run_transform
from conveyor_sdk import Record

TYPES = {"id": "integer", "a": "text", "b": "text"}


def change(operation, at, row, types=TYPES, headers=None, **source):
    table = {"dialect": "postgres", "schema": "public", "name": "t", "key": ("id",), **source}
    constant = SourceTable(database="shop", **table).headers(types)[operation]
    return Record(row, headers={**constant, VERSION: version(1, at), **(headers or {})})


def apply(db, *records, **config):
    return db.write(records, **{"mode": "changes", "table": "{table}", **config})


@pytest.mark.parametrize("deletes", ["hard", "soft"])
def test_replays_converge(db, deletes):
    chance, tables, log = random.Random(7), {"t": {}, "u": {}}, []
    for at in range(150):
        name, key = chance.choice("tu"), chance.randrange(8)
        rows, row = tables[name], {"id": key, "a": f"a{at}", "b": chance.choice([None, f"b{at}"])}
        if key in rows and chance.random() < 0.25:
            del rows[key]
            log.append(change("delete", at, {"id": key}, name=name))
            continue
        if key in rows and chance.random() < 0.6:
            del row[chance.choice("ab")]
        log.append(change("update" if key in rows else "insert", at, row, name=name))
        rows[key] = rows.get(key, {}) | row
    with Sidecar(db.directory) as sidecar:
        stage = sidecar.start(db.sink, db.config(mode="changes", table="{table}", deletes=deletes))
        for call, (start, end) in enumerate([(0, 60), (20, 45), (45, 140), (110, 150)]):
            assert not stage.write(log[start:end], first=1000 * call).dead_letters
    live = " WHERE NOT _conveyor_deleted" * (deletes == "soft")
    for name, rows in tables.items():
        assert db.rows("id, a, b", name + live) == sorted(tuple(r.values()) for r in rows.values())


@pytest.mark.parametrize("constraint", ["", "NOT NULL UNIQUE"])
def test_an_older_change_is_ignored(db, constraint):
    db.sql(
        f"CREATE TABLE t (id int PRIMARY KEY, a text, b varchar(9) {constraint},"
        " _conveyor_version text)",
        "INSERT INTO t VALUES (2, 'loaded', 'by hand', NULL)",
    )
    assert not apply(db, *(change("insert", 5, {"id": n, "a": "5", "b": str(n)}) for n in (1, 3)))
    assert not apply(
        db,
        change("snapshot", 0, {"id": 1, "a": "0", "b": "0"}),
        change("update", 6, {"id": 1, "a": "6"}),
        change("update", 4, {"id": 1, "a": "4", "b": "4"}),
        change("update", 1, {"id": 2, "a": "1"}),
        change("delete", 3, {"id": 3}),
        change("update", 4, {"id": 3, "a": "4"}),
    )
    assert db.rows("id, a, b") == [(1, "6", "1"), (2, "1", "by hand"), (3, "5", "3")]


def test_a_soft_delete_outlasts_a_redriven_insert(db):
    assert not apply(db, change("delete", 2, {"id": 1}), deletes="soft")
    assert not apply(db, change("insert", 1, {"id": 1, "a": "old"}), deletes="soft")
    assert db.rows("id, a, _conveyor_deleted") == [(1, None, True)]


@pytest.mark.long
def test_an_added_column_fills_older_rows(main_db):
    added = {"c": "text", "n": "decimal(4,2)", "x": "binary", "f": "boolean", "z": "timestamptz"}
    backfill = {"c": "it's 5%\\", "n": "1.50", "x": "AP8=", "f": True, "z": "2025-01-31T10:00:00Z"}
    wider = {"types": TYPES | added, "backfill": backfill}
    assert not apply(
        main_db,
        change("snapshot", 0, {"id": 1}),
        change("snapshot", 0, {"id": 2, **backfill}, **wider),
        change("insert", 1, {"id": 3}),
        change("insert", 2, {"id": 4, **dict.fromkeys(added)}, **wider),
    )
    rows = [row[1:] for row in main_db.rows("id, c, n, x, f, z = (SELECT z FROM t WHERE id = 2)")]
    assert rows == [rows[1]] * 3 + [(None,) * 5]
    assert rows[1][0] == backfill["c"]


@pytest.mark.parametrize("deletes", ["hard", "soft"])
def test_schema_and_truncate(db, deletes):
    rows = [change("insert", at, {"id": at}) for at in (1, 3)]
    others = change("truncate", 2, {}), change("schema", 0, {}, name="Empty 1.0%")
    assert not apply(db, *rows, *others, deletes=deletes)
    assert db.rows("id", "t" + " WHERE NOT _conveyor_deleted" * (deletes == "soft")) == [(3,)]
    assert db.rows("id, a, b", '"Empty 1.0%"') == []


def test_a_snapshot_of_arrow_tables(db):
    page = pa.table({"id": [1, 2], "a": ["x", "y"]})
    assert not apply(
        db,
        change("update", 1, {"id": 1, "a": "new"}),
        change("snapshot", 0, page),
        change("snapshot", 0, page, name="u"),
        table="{schema}_{table}",
        tables={"public.u": "other"},
    )
    assert db.rows("id, a", "public_t") == [(1, "new"), (2, "y")]
    assert db.rows("id, a", "other") == [(1, "x"), (2, "y")]


def test_only_bad_records_are_dead_letters(db):
    plain, misfit = apply(
        db,
        {"id": 9},
        change("insert", 1, {"id": 1}, name="u"),
        change("insert", 2, {"id": "two"}),
        change("insert", 3, {"id": 3}),
    )
    assert "transforms keep the headers" in plain
    assert misfit.startswith("table t, key id='two'")
    assert (db.rows("id"), db.rows("id", "u")) == ([(3,)], [(1,)])


NATIVE = {
    "postgres": [
        ("character varying(5)", "text", "ab", "ab"),
        ("numeric(5,2)", "decimal(5,2)", "NaN", "NaN"),
        ("real", "float", "-Infinity", "-Infinity"),
        ("double precision", "float", 1e-300, "1e-300"),
        ("timestamp(3) with time zone", "timestamptz", "infinity", "infinity"),
        ("smallint[]", "json", [[1, None]], "{{1,NULL}}"),
        ("interval day to second(2)", "text", "1 day", "1 day"),
        ("bit varying(4)", "text", "101", "101"),
        ("bytea", "binary", "AP8=", "\\x00ff"),
        ("json", "json", {"b": 1, "a": "x"}, '{"b":1,"a":"x"}'),
        ("jsonb", "json", "text", '"text"'),
    ],
    "mysql": [
        ("varchar(5)", "text", "a\0", "a\0"),
        ("tinyint(1)", "integer", 5, "5"),
        ("enum('a','it''s')", "text", "it's", "it's"),
        ("time", "time", "-838:00:00", "-838:00:00"),
        ("date", "date", "0000-00-00", "0000-00-00"),
        ("timestamp", "timestamptz", "2025-01-31T10:00:00+00:00", "2025-01-31 10:00:00"),
        ("decimal(5,2) unsigned", "decimal(5,2)", "1.50", "1.50"),
        ("mediumtext", "text", "x", "x"),
    ],
}


def test_the_same_dialect_keeps_types_and_special_values(server_db):
    db, cases = server_db, {f"c{at}": one for at, one in enumerate(NATIVE[server_db.dialect])}
    native, types, row, texts = ({n: one[at] for n, one in cases.items()} for at in range(4))
    source = {"dialect": db.dialect, "native": native, "backfill": row}
    assert not apply(
        db,
        change("insert", 1, {"id": 1}, {"id": "integer"}),
        change("snapshot", 0, {"id": 2, **row}, types, **source),
        change("insert", 2, {"id": 3, **row}, types, **source),
    )
    text, catalog = "CHAR", "SHOW COLUMNS FROM t"
    if db.dialect == "postgres":
        text = "text"
        catalog = (
            'SELECT attname "Field", format_type(atttypid, atttypmod) "Type" FROM pg_attribute'
            " WHERE attrelid = 't'::regclass"
        )
    assert db.rows(", ".join(f"CAST({n} AS {text}) {n}" for n in row)) == [(*texts.values(),)] * 3
    assert {one["Field"]: one["Type"] for one in db.sql(catalog) if one["Field"] in row} == native


def test_an_unknown_native_type_is_not_used(server_db):
    native = {"a": "text, extra int", "b": "mood"}
    row = {"id": 1, "a": "x", "b": "y"}
    assert not apply(server_db, change("insert", 1, row, dialect=server_db.dialect, native=native))
    assert server_db.rows() == [(1, "x", "y", version(1, 1))]


def test_json_null_differs_from_sql_null(db):
    types, row = {"id": "integer", "a": "json", "b": "json"}, {"id": 1, "a": None, "b": None}
    assert not apply(db, change("insert", 1, row, types, {JSON_NULLS: '["a"]'}))
    assert db.rows("a IS NULL AS a, b IS NULL AS b") == [(False, True)]


def test_the_stage_waits_rather_than_corrupt_a_table(sqlite_db):
    db, insert = sqlite_db, change("insert", 1, {"id": 1})
    with pytest.raises(Waiting, match="Set mode: changes"):
        db.write([insert], mode="upsert", key="id")
    with Sidecar(db.directory) as sidecar, pytest.raises(Waiting, match="would share the table t"):
        sidecar.start(db.sink, {"path": db.path, "mode": "changes"}).write(
            [insert, change("insert", 2, {"id": 1}, schema="archive")]
        )
    db.sql("CREATE TABLE t (id int PRIMARY KEY)")
    with pytest.raises(Waiting, match=r"not the source.*ADD COLUMN"):
        apply(db, insert)


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ({"types": {"id": "text"}}, "'id' is INTEGER, but text in the source"),
        ({"types": TYPES | {"a": "binary"}}, "'a' is TEXT, but binary"),
        ({"types": TYPES | {"A": "text"}}, "both match the column"),
        ({"name": "u"}, "would share the table t"),
    ],
)
def test_a_source_that_no_longer_matches_the_copy(sqlite_db, source, message):
    changes = change("insert", 1, {"id": 1}), change("insert", 2, {"id": "007"}, **source)
    with pytest.raises(Waiting, match=message):
        apply(sqlite_db, *changes, table="t")


def test_a_json_default_keeps_its_text(sqlite_db):
    backfill = {"c": msgspec.Raw(b"null"), "d": msgspec.Raw(b"[1.10]")}
    added = change("schema", 2, {}, {"c": "json", "d": "json"}, backfill=backfill)
    assert not apply(sqlite_db, change("insert", 1, {"id": 1}), added)
    assert sqlite_db.rows("c, d") == [("null", "[1.10]")]


def test_check(db):
    assert not db.problems(db.sink, mode="changes", table="{schema}_{table}")
    db.sql("CREATE TABLE t (id int PRIMARY KEY)")
    (problem,) = db.problems(db.sink, mode="changes", table="{table}", tables={"public.a": "t"})
    db.sql(problem.remedy.partition("then run ")[2])
    assert not db.problems(db.sink, mode="changes")


def test_changes_pass_through_map(sqlite_db):
    steps = [
        {"filter": "cel: value.a != 'skip'"},
        {"rename": {"id": "number"}},
        {"mask": {"fields": ["b"], "keepLast": 1}},
    ]
    changes = [
        change("schema", 0, {}, backfill={"b": "secret"}),
        *(change("insert", n, {"id": n, "a": "x", "b": "secret"}) for n in (1, 2)),
        change("update", 3, {"id": 1, "a": "y"}, headers={OMITTED: '["b"]', BEFORE: '"secret"'}),
        change("delete", 4, {"id": 2}),
    ]
    result = run_transform(Map, {"steps": steps}, sqlite_db.directory, changes)
    assert not result.dead_letters
    assert "secret" not in str(result.records)
    outputs = [Record(one.payload, headers=dict(one.headers)) for one in result.records]
    assert not apply(sqlite_db, *outputs)
    assert sqlite_db.rows("number, a, b") == [(1, "y", "****t")]
    page = change("snapshot", 0, pa.table({"id": [1], "a": ["x"], "b": ["secret"]}))
    (mapped,) = run_transform(Map, {"steps": steps}, sqlite_db.directory, [page]).records
    assert mapped.headers[SOURCE] == outputs[1].headers[SOURCE]
