"""Files and objects have the format that their names promise."""

import csv
import gzip
import importlib.util
import io
import re
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from uuid import UUID

import numpy as np
import pandas as pd
import pytest
from pyarrow import parquet

from conveyor_sdk import Busy, Reject, sink
from conveyor_sdk.databases import FileDatabase, ObjectDatabase
from conveyor_sdk.destinations.formats import parquet_rows
from conveyor_sdk.testing import run_pipeline, source_of

BOTH = pytest.mark.parametrize("kind", [ObjectDatabase, FileDatabase])
NOON = datetime(2024, 5, 1, 12, tzinfo=UTC)


class Colour(Enum):
    RED = "red"


@dataclass
class Line:
    sku: str
    price: Decimal


def write(kind, directory, name, *rows):
    """Write rows in one transaction of a new process."""
    database = kind(directory)
    try:
        with database.transaction() as transaction:
            for row in rows:
                transaction.connection.write(row, name)
    finally:
        database.close()


def contents(directory):
    return [path.read_bytes() for path in sorted(directory.glob("[!._]*"))]


def table(data):
    return parquet.ParquetFile(io.BytesIO(data)).read(use_threads=False)


@BOTH
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("a.csv.gz", b"x,y\n1,2\n"),
        ("a.tsv.gz", b"x\ty\n1\t2\n"),
        ("A.CSV.GZ", b"x,y\n1,2\n"),
        ("a.jsonl.gz", b'{"x":1,"y":2}\n'),
        ("a.gz", b'{"x":1,"y":2}\n'),
    ],
)
def test_gz_is_gzip_of_the_inner_format(kind, tmp_path, name, text):
    write(kind, tmp_path, name, {"x": 1, "y": 2})
    assert list(map(gzip.decompress, contents(tmp_path))) == [text]
    (path,) = tmp_path.glob("[!._]*")
    assert re.sub("-0+1-[0-9a-f]+", "", path.name) == name


def test_a_compressed_file_grows_under_one_header(tmp_path):
    write(FileDatabase, tmp_path, "a.csv.gz", {"x": 1, "y": 2})
    write(FileDatabase, tmp_path, "a.csv.gz", {"y": 4, "x": 3}, gzip.compress(b"5,6\n"))
    assert gzip.decompress(*contents(tmp_path)) == b"x,y\n1,2\n3,4\n5,6\n"


def test_gzip_is_not_appended_to_a_plain_file(tmp_path):
    (tmp_path / "a.gz").write_text("plain\n")
    with pytest.raises(ValueError, match="the file is not gzip"):
        write(FileDatabase, tmp_path, "a.gz", "more")
    assert contents(tmp_path) == [b"plain\n"]


@BOTH
@pytest.mark.parametrize("name", ["a.avro", "a.xlsx", "a.csv.zst", "a.parquet.gz", "a.xml"])
def test_other_formats_are_rejected(kind, tmp_path, name):
    with pytest.raises(ValueError, match=f"cannot write .*{name}"):
        write(kind, tmp_path, name, {"x": 1})
    assert contents(tmp_path) == []


def test_parquet_is_rejected_where_it_cannot_be_written(tmp_path, monkeypatch):
    with pytest.raises(ValueError, match="Use an ObjectStoreDestination"):
        write(FileDatabase, tmp_path, "a.parquet", {"x": 1})
    with pytest.raises(ValueError, match="must be a dictionary"):
        write(ObjectDatabase, tmp_path, "a.parquet", "text")
    parquet_rows.require_pyarrow.cache_clear()
    monkeypatch.setattr(importlib.util, "find_spec", lambda _: None)
    with pytest.raises(ValueError, match=r"conveyor-sdk\[parquet\]"):
        write(ObjectDatabase, tmp_path, "a.parquet", {"x": 1})


@BOTH
def test_csv_cells_are_json_where_they_are_nested(kind, tmp_path):
    cells = [
        ({"a": [True, None]}, '{"a":[true,null]}'),
        (Line("tea", Decimal("1.10")), '{"sku":"tea","price":"1.10"}'),
        ({2, 1}, "[1,2]"),
        (np.array([1, 2]), "[1,2]"),
        (b"\xff", "/w=="),
        (Colour.RED, "red"),
        (pd.NaT, ""),
        (pd.NA, ""),
        (float("nan"), ""),
        (np.float64("nan"), ""),
        (np.float32("nan"), ""),
        (Decimal("1.10"), "1.10"),
        (NOON, "2024-05-01 12:00:00+00:00"),
    ]
    write(kind, tmp_path, "a.csv", {place: value for place, (value, _) in enumerate(cells)})
    _, row = csv.reader(contents(tmp_path)[0].decode().splitlines())
    assert row == [text for _, text in cells]
    with pytest.raises(ValueError, match="it: an object is not a JSON value"):
        write(kind, tmp_path, "b.csv", {"it": object()})


def test_csv_objects_of_one_name_keep_one_column_order(tmp_path):
    for row in ({"b": 1, "a": 2}, {"a": 3, "b": 4}, {"c": 5, "a": 6}, {"a": 7}):
        write(ObjectDatabase, tmp_path, "x.csv", row)
    assert contents(tmp_path) == [b"b,a\n1,2\n", b"b,a\n4,3\n", b"b,a,c\n,6,5\n", b"b,a,c\n,7,\n"]


def test_two_writers_cannot_start_two_column_orders(tmp_path):
    with pytest.raises(Busy), ObjectDatabase(tmp_path).transaction() as slow:
        slow.connection.write({"a": 1, "b": 2}, "x.csv")
        write(ObjectDatabase, tmp_path, "x.csv", {"b": 3, "a": 4})
    write(ObjectDatabase, tmp_path, "x.csv", {"a": 1, "b": 2})
    assert contents(tmp_path) == [b"b,a\n3,4\n", b"b,a\n2,1\n"]


@pytest.mark.parametrize("nan", [float("nan"), np.float64("nan"), np.float32("nan")])
def test_nan_is_null_in_parquet_and_rejected_in_json_lines(tmp_path, nan):
    write(ObjectDatabase, tmp_path, "a.parquet", {"city": nan, "x": 1.5}, {"city": "A", "x": nan})
    rows = table(*contents(tmp_path)).to_pylist()
    assert rows == [{"city": None, "x": 1.5}, {"city": "A", "x": None}]
    with pytest.raises(ValueError, match="x: nan is not a JSON value"):
        write(ObjectDatabase, tmp_path, "a.jsonl", {"x": nan})


def test_parquet_keeps_values_and_types(tmp_path):
    same = {
        "id": 2**62,
        "at": NOON,
        "day": date(2024, 5, 1),
        "took": timedelta(seconds=1.5),
        "raw": b"\xff",
        "price": Decimal("12345.678"),
        "tags": ["a", None],
        "none": None,
    }
    given = {"line": Line("tea", Decimal(1)), "u": UUID(int=1), "n": np.int8(3), "nat": pd.NaT}
    stored = {"line": {"sku": "tea", "price": 1}, "u": str(UUID(int=1)), "n": 3, "nat": None}
    write(ObjectDatabase, tmp_path, "a.parquet", same | given | {"ts": pd.Timestamp(NOON)})
    assert table(*contents(tmp_path)).to_pylist() == [same | stored | {"ts": NOON}]


def test_parquet_objects_of_one_name_share_a_schema(tmp_path):
    write(ObjectDatabase, tmp_path, "a.parquet", {"id": 1, "sum": 3}, {"id": 2, "sum": 3.5})
    write(ObjectDatabase, tmp_path, "a.parquet", {"sum": 4, "id": None})
    first, second = map(table, contents(tmp_path))
    assert first.schema == second.schema
    assert first["sum"].to_pylist() + second["sum"].to_pylist() == [3.0, 3.5, 4.0]
    with pytest.raises(
        ValueError, match="column id has the type int64, and the row has the type double"
    ):
        write(ObjectDatabase, tmp_path, "a.parquet", {"id": 1.5})


@pytest.mark.parametrize(
    "value",
    [2**64, Decimal(1) / 3, Decimal("NaN"), [1, "a"], object(), timedelta.max, pd.Timestamp(1)],
)
def test_what_parquet_would_change_is_rejected_by_name(tmp_path, value):
    with pytest.raises(ValueError, match=r"column a\.b"):
        write(ObjectDatabase, tmp_path, "a.parquet", {"a": {"b": value}})


def test_a_row_that_does_not_fit_fails_alone_and_leaves_no_column(tmp_path):
    @sink(database=ObjectDatabase(tmp_path))
    def save(row: dict, db):
        db.write(row, "a.parquet")
        if "bad" in row:
            raise Reject("bad")

    rows = [{"id": 1}, {"id": "two"}, {"id": 0.5, "bad": 1}, {"id": 4}]
    assert len(run_pipeline(source_of(rows), save, attempts=1).dead_letters) == 2
    stored = [row for data in contents(tmp_path) for row in table(data).to_pylist()]
    assert repr(stored) == repr([{"id": 1}, {"id": 4}])
