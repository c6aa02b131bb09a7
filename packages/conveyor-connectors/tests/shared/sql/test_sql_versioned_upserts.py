"""The results of a running aggregate give the same table in any order."""

import random

import pyarrow as pa
import pytest

from conveyor_connectors.testing import Waiting
from conveyor_sdk import Record

KEYS = [("a", 1), ("A", 1), ("", 1), ("it's 5%", None), (None, 1), (None, None)]
SCHEMA = pa.schema({"shop": pa.string(), "till": pa.int64(), "n": pa.int64()})


def result(value, version):
    return Record(value, headers={"conveyor-upsert-version": f"{version:020d}"})


@pytest.mark.parametrize("as_tables", [False, True])
def test_the_newest_result_of_each_key_wins(db, as_tables):
    rows = [{"shop": shop, "till": till, "n": n} for n in (8, 9, 10) for shop, till in KEYS] * 2
    random.Random(1).shuffle(rows)
    rows += [{"shop": shop, "till": till, "n": 1} for shop, till in KEYS]
    values = [pa.Table.from_pylist([row], SCHEMA) for row in rows] if as_tables else rows
    records = [result(value, row["n"]) for value, row in zip(values, rows, strict=True)]
    for first in range(0, len(records), 9):
        assert db.write(records[first : first + 9], mode="upsert", key=["till", "shop"]) == []
    assert sorted(db.rows(), key=repr) == sorted([(*key, 10) for key in KEYS], key=repr)


def test_a_result_without_a_key_is_one_row(db):
    for versions in ([2, 1], [4], [3]):
        assert db.write([result({"n": n}, n) for n in versions], mode="upsert", key=[]) == []
    assert db.rows() == [(4,)]


def test_other_records_need_a_key(sqlite_db):
    with pytest.raises(Waiting, match="Name the key"):
        sqlite_db.write([{"n": 1}], mode="upsert", key=[])


def test_a_null_key_is_a_dead_letter_if_the_table_forbids_it(db):
    db.sql("CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER)")
    records = [result({"id": key, "n": 1}, 1) for key in (None, 1)]
    (reason,) = db.write(records, mode="upsert", key="id")
    assert "the key column 'id' has no value" in reason
    assert db.rows() == [(1, 1)]


def test_tables_have_separate_versions(sqlite_db):
    for table, n in (("t", 2), ("u", 1)):
        sqlite_db.write([result({"id": 1, "n": n}, n)], mode="upsert", key="id", table=table)
        assert sqlite_db.rows(table=table) == [(1, n)]


def test_a_first_key_that_is_null_needs_a_type(sqlite_db):
    records = [result({"shop": None, "n": 1}, 1)]
    (reason,) = sqlite_db.write(records, mode="upsert", key="shop")
    assert "declare it under `types`" in reason
    assert sqlite_db.write(records, mode="upsert", key="shop", types={"shop": "text"}) == []
    assert sqlite_db.rows() == [(None, 1)]
