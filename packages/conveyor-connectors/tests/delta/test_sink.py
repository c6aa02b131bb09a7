import pyarrow as pa
import pytest
from deltalake import DeltaTable, QueryBuilder
from pydantic import ValidationError

from conveyor_connectors.delta.sink import DeltaSink
from conveyor_connectors.shared.change_records import VERSION, SourceTable, version
from conveyor_connectors.testing import SinkConformance, write_sink
from conveyor_sdk import Record


def rows_in(path, options=None):
    if not DeltaTable.is_deltatable(str(path), options):
        return []
    table = DeltaTable(str(path), storage_options=options)
    return pa.table(QueryBuilder().register("t", table).execute("SELECT * FROM t")).to_pylist()


@pytest.mark.long
class TestDeltaSink(SinkConformance):
    connector, promises = DeltaSink, ("transactional", "idempotent", "paths")

    def create(self, place):
        return {"path": str(place.directory / "table")}

    def read(self, place):
        return rows_in(place.directory / "table")


class TestDeltaChangeSink(TestDeltaSink):
    promises = ("idempotent", "needs_order", "paths")

    def create(self, place):
        return {"path": str(place.directory), "mode": "changes"}

    def headers(self, offset):
        source = SourceTable("postgres", "shop", "public", "table", ("id",))
        types = {"id": "integer", "name": "text"}
        return source.headers(types)["update"] | {VERSION: version(1, offset)}


def test_a_merge_keeps_the_last_row_of_each_key_once(tmp_path):
    config = {"path": str(tmp_path / "table"), "mode": "merge", "key": "Order no"}
    first = [{"Order no": 1, "n": 1}, {"Order no": 2, "n": 2}, {"Order no": 1, "n": 3}, {"n": 4}]
    (letter,) = write_sink(DeltaSink, config, tmp_path, first).dead_letters
    assert "'Order no' is missing or null" in letter.reason
    later = pa.table({"Order no": [2, 3], "n": [5, 6], "new": ["a", "b"]})
    write_sink(DeltaSink, config, tmp_path, [later], first=4)
    write_sink(DeltaSink, config, tmp_path, first[:3])  # A redelivery must not restore old rows.
    rows = sorted(tuple(row.values()) for row in rows_in(tmp_path / "table"))
    assert rows == [(1, 3, None), (2, 5, "a"), (3, 6, "b")]


def test_a_wide_key_that_is_declared_a_float_does_not_replace_its_neighbor(tmp_path):
    config = {"path": str(tmp_path / "table"), "mode": "merge", "key": "id"}
    headers = {"conveyor-columns": '{"id":"float"}'}
    records = [Record({"id": 2**53 + n, "n": n}, headers=headers) for n in (0, 1)]
    (letter,) = write_sink(DeltaSink, config, tmp_path, records).dead_letters
    assert "column 'id': 9007199254740993 is not a float" in letter.reason
    assert rows_in(tmp_path / "table") == [{"id": 2**53, "n": 0}]


def test_a_decimal_column_keeps_the_digits_of_a_declared_float(tmp_path):
    DeltaTable.create(tmp_path / "table", pa.schema({"N": pa.decimal128(30, 2)}))
    record = Record(b'{"n":10000000000000000000.12}', headers={"conveyor-columns": '{"n":"float"}'})
    write_sink(DeltaSink, {"path": str(tmp_path / "table")}, tmp_path, [record])
    assert [str(row["N"]) for row in rows_in(tmp_path / "table")] == ["10000000000000000000.12"]


@pytest.mark.parametrize("rest", ["t?&endpoint=http://127.0.0.1:9", "%2e%2e/t", ".\t./t", ".. "])
def test_a_url_that_could_evade_the_policy_is_invalid(rest):
    with pytest.raises(ValidationError, match="URL of a Delta table"):
        DeltaSink(path=f"s3://bucket/allowed/{rest}")
