"""The changes that `mode: changes` rejects because of earlier ones. Each write is a restart."""

import pytest

from conveyor_connectors.shared.change_records import (
    OMITTED,
    REDRIVEN,
    VERSION,
    SourceTable,
    version,
)
from conveyor_connectors.testing import Waiting
from conveyor_sdk import Record


def change(operation, at, row, redriven="", *, kind="integer", **source):
    place = {"database": "shop", "schema": "public", **source}
    table = SourceTable("postgres", name="t", key=("id",), **place)
    headers = table.headers({"id": kind, "v": "text"})[operation] | {VERSION: version(1, at)}
    if operation == "update" and "v" not in row:
        headers[OMITTED] = '["v"]'
    return Record(row, headers=headers | ({REDRIVEN: redriven} if redriven else {}))


def apply(db, *records, **config):
    return db.write(records, mode="changes", table="{table}", **config)


@pytest.mark.parametrize("other", [{"schema": "archive"}, {"database": "outlet"}])
def test_a_copy_keeps_its_source_until_it_is_dropped(db, other):
    second = change("insert", 2, {"id": 1, "v": "second"}, **other)
    assert not apply(db, change("insert", 1, {"id": 1, "v": "first"}))
    with pytest.raises(Waiting, match=r"shop\.public\.t would share the table t"):
        apply(db, second)
    assert db.rows("v") == [("first",)]
    assert not apply(db, second, tables={"archive.t": "t", "public.t": "t"})
    db.sql("DROP TABLE t")
    assert not apply(db, second)


@pytest.mark.parametrize("removal", [change("delete", 2, {"id": 1}), change("truncate", 2, {})])
def test_a_redrive_does_not_restore_a_deleted_row(db, removal):
    assert not apply(db, removal)
    (reason,) = apply(db, *(change("insert", n, {"id": n, "v": "x"}, "true") for n in (1, 3)))
    assert "key id=1: the row may have been deleted" in reason
    assert db.rows("id") == [(3,)]
    assert not apply(db, change("insert", 1, {"id": 1, "v": "x"}, "force"))
    assert db.rows("id") == [(1,), (3,)]


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "key"),
    [
        ("text", "it's 5%\\"),
        ("binary", "AP8="),
        ("decimal(4,2)", "1.50"),
        ("timestamptz", "2025-01-31T10:00:00.5+00:00"),
    ],
)
def test_a_redrive_updates_a_row_that_exists(db, kind, key):
    first = change("insert", 1, {"id": key, "v": "old"}, kind=kind)
    assert not apply(db, change("delete", 9, {"id": key}, kind=kind))
    assert not apply(db, first)
    assert not apply(db, change("update", 2, {"id": key, "v": "new"}, "true", kind=kind))
    assert db.rows("v") == [("new",)]


def test_a_redrive_reports_a_missing_large_value(db):
    assert not apply(db, change("update", 2, {"id": 1}))
    update = change("update", 4, {"id": 2}, "true")
    outdated, partial = apply(db, change("insert", 1, {"id": 1, "v": "large"}, "true"), update)
    assert "large (TOAST) value" in outdated
    assert 'omits ["v"]' in partial
    assert not apply(db, change("insert", 3, {"id": 2, "v": "large"}, "true"), update)
    assert db.rows("id, v") == [(1, None), (2, "large")]
