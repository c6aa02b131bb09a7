import json
from datetime import date
from decimal import Decimal

import duckdb
import pyarrow as pa
import pytest
from pyarrow import parquet

from conveyor_connectors.files.rolling import RollingDestination
from conveyor_connectors.files.sink import FilesSink
from conveyor_connectors.testing import Sidecar, SinkConformance, Waiting, write_sink
from conveyor_sdk import Busy, Record
from conveyor_sdk.destinations.objects.directory import ObjectFolder


def files_in(directory):
    found = (path for path in directory.rglob("*") if path.is_file())
    return sorted(path for path in found if "_conveyor" not in path.parts)


class TestFilesSink(SinkConformance):
    connector, promises = FilesSink, ("transactional", "idempotent", "paths")

    def create(self, place):
        return {"path": str(place.directory / "out"), "maxAge": "100ms"}

    def read(self, place):
        tables = map(parquet.read_table, files_in(place.directory / "out"))
        return [row for table in tables for row in table.to_pylist()]


@pytest.mark.long
@pytest.mark.parametrize(
    ("form", "compression"),
    [("parquet", "zstd"), ("csv", "gzip"), ("jsonl", "zstd"), ("csv", "none")],
)
def test_calls_are_rolled_into_one_file_per_partition(tmp_path, form, compression):
    out, places = tmp_path / "out", ["DE", "../x/y", None]
    config = {"path": str(out), "format": form, "compression": compression, "partitionBy": ["at"]}
    rows = [{"id": number, "at": places[number % 3], "a\nb": "x"} for number in range(18)]
    with Sidecar(tmp_path) as sidecar:
        stage = sidecar.start(FilesSink, config)
        stage.write(rows[:6], first=0)
        stage.write([pa.Table.from_pylist(rows[6:12])], first=6)
        stage.write(rows[12:], first=12)
        assert files_in(out) == []
        stage.end()
        files = files_in(out)
    directories = ["at=..%2Fx%2Fy", "at=DE", "at=__HIVE_DEFAULT_PARTITION__"]
    assert [str(file.parent.relative_to(out)) for file in files] == directories
    reader = {"jsonl": "json"}.get(form, form)
    query = f'SELECT id, "at" FROM read_{reader}(?, hive_partitioning = false) ORDER BY id'
    with duckdb.connect() as reading:
        found = reading.execute(query, [list(map(str, files))]).fetchall()
    assert found == [(row["id"], row["at"]) for row in rows]


def test_files_are_rolled_by_size(tmp_path):
    config = {"path": str(tmp_path / "out"), "format": "jsonl", "maxSize": "1KiB"}
    with Sidecar(tmp_path) as sidecar:
        stage = sidecar.start(FilesSink, config)
        for number in range(5):
            stage.write([{"id": number, "text": "x" * 600}], first=number)
        assert [file.read_text().count("\n") for file in files_in(tmp_path / "out")] == [2, 2]


def test_declared_types_reach_parquet(tmp_path):
    headers = {"conveyor-columns": '{"price":"decimal(5,2)","day":"date"}'}
    rows = [{"price": "1.10", "day": "2025-01-31"}, {"price": "x", "day": None}]
    records = [Record(row, headers=headers) for row in rows]
    result = write_sink(FilesSink, {"path": str(tmp_path / "out")}, tmp_path, records)
    assert "column 'price': 'x' is not a decimal" in result.dead_letters[0].reason
    (file,) = files_in(tmp_path / "out")
    assert parquet.read_table(file).to_pylist() == [
        {"price": Decimal("1.10"), "day": date(2025, 1, 31)}
    ]


def test_a_linked_partition_directory_is_denied(tmp_path, tmp_path_factory):
    outside, out = tmp_path_factory.mktemp("outside"), tmp_path / "out"
    out.mkdir()
    (out / "at=DE").symlink_to(outside)
    with pytest.raises(Waiting, match="policy"):
        write_sink(FilesSink, {"path": str(out), "partitionBy": ["at"]}, tmp_path, [{"at": "DE"}])
    assert list(outside.iterdir()) == []


class FailingStore:
    """A directory that fails after a number of changes, as if the process had been killed."""

    def __init__(self, directory, changes):
        self.store, self.changes = ObjectFolder(directory), changes

    def __getattr__(self, name):
        if name not in ("read", "keys"):
            self.changes -= 1
            if self.changes < 0:
                raise OSError("killed")
        return getattr(self.store, name)


@pytest.mark.parametrize("changes", range(9))
def test_a_roll_that_is_interrupted_at_any_step_writes_each_row_once(tmp_path, changes):
    store = FailingStore(tmp_path, 1000)
    first = RollingDestination("out", store, 1 << 20, 3600, None)
    for number in range(4):
        with first.transaction() as transaction:
            transaction.connection.write({"id": number}, f"{number % 2}/part.jsonl")
    store.changes = changes
    with pytest.raises(Busy, match="killed"), first.transaction():
        first.roll()
    second = RollingDestination("out", ObjectFolder(tmp_path), 1 << 20, 3600, None)
    with second.transaction():
        second.roll()
    store.changes = 1000
    first.close()
    second.close()
    lines = [line for file in files_in(tmp_path) for line in file.read_text().splitlines()]
    assert [json.loads(line)["id"] for line in lines] == [0, 2, 1, 3]
    assert not [*tmp_path.rglob("*.piece"), *tmp_path.glob("_conveyor/rolled/*")]


def test_a_declared_decimal_keeps_every_digit_of_a_json_number(tmp_path):
    record = Record(b'{"n":12345678901234567.89}', headers={"conveyor-columns": '{"n":"decimal"}'})
    write_sink(FilesSink, {"path": str(tmp_path / "out")}, tmp_path, [record])
    (file,) = files_in(tmp_path / "out")
    assert parquet.read_table(file).to_pylist() == [{"n": Decimal("12345678901234567.89")}]
