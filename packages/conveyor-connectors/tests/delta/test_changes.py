"""The `delta` sink applies change records."""

import random
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, date, datetime
from decimal import Decimal
from functools import partial
from unittest import mock

import pyarrow as pa
import pytest
from deltalake import DeltaTable, QueryBuilder, write_deltalake
from harness.servers.minio import CREDENTIALS
from pydantic import ValidationError

from conveyor_connectors.delta.change_table import ChangeTable
from conveyor_connectors.delta.sink import DeltaSink
from conveyor_connectors.shared.change_records import VERSION, SourceTable, version
from conveyor_connectors.testing import Sidecar, Waiting, write_sink
from conveyor_connectors.testing.background import wait_until
from conveyor_sdk import Busy, Record

TYPES = {"id": "integer", "a": "text", "b": "text"}


def change(op, number, row, *, table="public.t", types=TYPES, key=("id",), backfill=None):
    source = SourceTable("postgres", "shop", *table.split(".", 1), key, {}, backfill or {})
    return Record(row, headers=source.headers(types)[op] | {VERSION: version(1, number)})


def rows_in(path, options=None):
    query = QueryBuilder().register("t", DeltaTable(str(path), storage_options=options))
    table = pa.table(query.execute("SELECT * FROM t")).drop_columns("_conveyor_version")
    return sorted(tuple(row.values()) for row in table.to_pylist())


@pytest.fixture
def apply(tmp_path):
    def write(*records, rejected=(), **more):
        config = {"path": tmp_path, "mode": "changes", **more}
        letters = write_sink(DeltaSink, config, tmp_path, records).dead_letters
        assert len(letters) == len(rejected), letters[:3]
        assert all(text in one.reason for text, one in zip(rejected, letters, strict=True)), letters

    return write


def test_changes_reach_their_tables_and_old_ones_overwrite_nothing(apply, tmp_path):
    apply(
        *(change("insert", 5, {"id": n, "a": "new", "b": "large"}) for n in (1, 2, 3)),
        change("schema", 0, {}, table="public.empty"),
    )
    apply(
        change("update", 4, {"id": 1, "a": "old", "b": "old"}),
        change("update", 6, {"id": 1, "a": None}),
        change("delete", 4, {"id": 2}),
        change("delete", 7, {"id": 3}),
        change("insert", 8, {"id": "x"}),
        change("insert", 9, {"a": "x"}),
        change("insert", 9, b"{"),
        {"id": 9},
        rejected=("column 'id'", "key column 'id'", "not a JSON", "needs change records"),
    )
    assert rows_in(tmp_path / "t") == [(1, None, "large"), (2, "new", "large")]
    assert rows_in(tmp_path / "empty") == []


@pytest.mark.long
def test_every_type_keeps_its_value_and_can_be_a_key_or_a_backfill(apply, tmp_path):
    at = datetime(2024, 2, 29, 1, 2, 3, 999_999, UTC)
    values = {
        "integer": (2**63 - 1, 2**63 - 1),
        "decimal(30,2)": ("1" * 28 + ".50", Decimal("1" * 28 + ".50")),
        "decimal": ("0." + "3" * 50,) * 2,
        "float": ("Infinity", float("inf")),
        "boolean": (False, False),
        "date": ("2024-02-29", date(2024, 2, 29)),
        "time": ("838:00:00",) * 2,
        "timestamp": ("2024-02-29T01:02:03.999999", at.replace(tzinfo=None)),
        "timestamptz": (at.isoformat(), at),
        "binary": ("AP8=", b"\0\xff"),
        "json": ({"n": [2**70]}, f'{{"n":[{2**70}]}}'),
        "text": ("it's\0é",) * 2,
    }
    types = {f"My.{kind}": kind for kind in values}
    row = {name: values[kind][0] for name, kind in types.items()}
    expected = tuple(stored for _, stored in values.values())
    for number in (1, 2):
        apply(change("insert", number, row, types=types, key=tuple(types), table="public.keyed"))
    assert rows_in(tmp_path / "keyed") == [expected]
    apply(change("insert", 1, {"id": 1}))
    apply(change("schema", 2, {}, types=types, backfill=row))
    apply(change("update", 3, {"id": 1}))
    assert rows_in(tmp_path / "t") == [(1, *expected)]


@pytest.mark.long
def test_a_backfill_survives_a_crash_and_runs_once(apply, tmp_path):
    apply(change("insert", 1, {"id": 1}))
    added = partial(change, backfill={"a": "default"})
    with mock.patch.object(ChangeTable, "_backfill", side_effect=Busy("x")), pytest.raises(Waiting):
        apply(added("insert", 3, {"id": 3, "a": None}))
    apply(added("insert", 3, {"id": 3, "a": None}))
    apply(change("insert", 2, {"id": 2}), added("insert", 4, {"id": 4, "a": "own"}))
    assert rows_in(tmp_path / "t") == [(1, "default"), (2, "default"), (3, None), (4, "own")]


@pytest.mark.long
@pytest.mark.parametrize("deletes", ["hard", "soft"])
@pytest.mark.parametrize("seed", range(3))
def test_random_changes_with_redeliveries_converge(apply, tmp_path, deletes, seed):
    rng, source, log = random.Random(seed), {}, []
    for number in range(100):
        key, text = rng.randrange(12), rng.choice([None, str(number)])
        if number == 80:
            source.clear()
            log.append(change("truncate", number, {}))
        elif key not in source:
            source[key] = {"id": key, "a": text, "b": str(number)}
            log.append(change("insert", number, dict(source[key])))
        elif rng.random() < 0.3:
            log.append(change("delete", number, source.pop(key)))
        else:
            source[key] |= (row := {"id": key, rng.choice("ab"): text})
            log.append(change("update", number, row))
    for start in range(0, 100, 10):
        apply(*log[rng.randint(0, start) : start + 10], deletes=deletes)
    if deletes == "soft":
        apply(*rng.sample(log, 40), deletes=deletes)
    live = [row[:3] for row in rows_in(tmp_path / "t") if row[3:] != (True,)]
    assert live == sorted(tuple(row.values()) for row in source.values())


@pytest.mark.long
def test_two_writers_insert_a_key_once(tmp_path):
    def write(stage):
        def attempt(number):
            try:
                return [stage.write([change("insert", number, {"id": number})])]
            except Waiting:
                return []

        for number in range(10):
            assert not wait_until(partial(attempt, number), "a commit", 60)[0].dead_letters

    with Sidecar(tmp_path) as sidecar, ThreadPoolExecutor(2) as pool:
        config = {"path": tmp_path, "mode": "changes"}
        list(pool.map(write, [sidecar.start(DeltaSink, config) for _ in range(2)]))
    assert rows_in(tmp_path / "t") == [(number,) for number in range(10)]


@pytest.mark.long
def test_an_existing_partitioned_table_keeps_its_types(apply, tmp_path):
    schema = pa.schema([("ID", pa.int32(), False), ("a", pa.string(), False)])
    write_deltalake(tmp_path / "t", pa.table([[1, 2], ["x", "x"]], schema), partition_by="a")
    apply(change("update", 1, {"id": 1, "a": "y"}), change("delete", 2, {"id": 2}))
    assert rows_in(tmp_path / "t") == [(1, "y")]


@pytest.mark.long
def test_records_wait_for_a_config_that_would_give_a_wrong_copy(apply, tmp_path):
    insert = partial(change, "insert", 1, {"id": 1})
    apply(insert(), deletes="soft")
    for record, config, reason in [
        (insert(), {"mode": "append"}, "mode: changes"),
        (insert(), {}, "deletes: soft"),
        (insert(table="other.t"), {}, "holds public.t, not other.t"),
        (insert(table="public.a/b"), {}, "cannot name a directory"),
        (insert(key=()), {}, "no primary key"),
    ]:
        with pytest.raises(Waiting, match=reason):
            apply(record, **config)
    apply(insert(table="other.t"), tables={"other.t": "{schema}/copy"})
    assert rows_in(tmp_path / "other/copy") == [(1,)]


@pytest.mark.long
def test_changes_are_applied_on_s3(apply, minio):
    minio.make_bucket("delta-changes")
    s3 = {
        "endpoint": minio.endpoint,
        "accessKeyId": CREDENTIALS["AWS_ACCESS_KEY_ID"],
        "secretAccessKey": CREDENTIALS["AWS_SECRET_ACCESS_KEY"],
    }
    for number, (op, key) in enumerate([("insert", 1), ("insert", 2), ("delete", 1)]):
        apply(change(op, number, {"id": key}, table="public.A b"), path="s3://delta-changes", s3=s3)
    server = {"AWS_ENDPOINT_URL": minio.endpoint, "AWS_ALLOW_HTTP": "true"}
    options = {"AWS_REGION": "us-east-1", **CREDENTIALS, **server}
    assert rows_in("s3://delta-changes/A b", options) == [(2,)]


@pytest.mark.parametrize("table", ["../t", "/t", "{name}", "t?x", ""])
def test_a_table_must_be_below_the_path(table):
    with pytest.raises(ValidationError, match="not a directory below path"):
        DeltaSink(path="lake", mode="changes", table=table)


@pytest.mark.long
def test_large_merges_and_compactions_keep_one_row_per_key(apply, tmp_path, monkeypatch):
    monkeypatch.setattr("conveyor_connectors.delta.change_table.COMPACT_AFTER", 2)
    keys = range(12_000)
    for number in (1, 2):
        apply(*(change("update", number, {"id": key, "a": str(number)}) for key in keys))
    assert rows_in(tmp_path / "t") == [(key, "2") for key in keys]


@pytest.mark.long
@pytest.mark.parametrize("deletes", ["hard", "soft"])
def test_rows_move_between_partitions_with_awkward_names(apply, tmp_path, deletes):
    names, write = ["a b", "50%/é", None], partial(apply, partitionBy=["a"], deletes=deletes)
    write(*(change("insert", 1, {"id": n, "a": a, "y--1": "x"}) for n, a in enumerate(names)))
    write(*(change("update", 2, {"id": n, "a": names[n - 1]}) for n in range(3)))
    write(change("delete", 3, {"id": 0}), change("update", 3, {"id": 1, "y--1": "y"}))
    live = [(*row[:2], row[-1]) for row in rows_in(tmp_path / "t") if row[2] is not True]
    assert live == [(1, "a b", "y"), (2, "50%/é", "x")]


@pytest.mark.long
@pytest.mark.parametrize(
    ("before", "after"), [("decimal(9,0)", "text"), ("binary", "text"), ("text", "binary")]
)
def test_records_wait_if_a_new_source_type_would_be_converted(apply, before, after):
    apply(change("schema", 1, {}, types=TYPES | {"a": before}))
    with pytest.raises(Waiting, match=f"column 'a' is .* but {after} in the source"):
        apply(change("insert", 2, {"id": 1, "a": "0007"}, types=TYPES | {"a": after}))
