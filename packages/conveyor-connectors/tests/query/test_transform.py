"""The `sql` connector: its configuration, its checks and its conformance."""

import socket
from dataclasses import replace
from pathlib import Path

import pytest

from conveyor_connectors import Policy
from conveyor_connectors.policy import Forbidden
from conveyor_connectors.query.transform import Sql
from conveyor_connectors.testing import TransformConformance, run_transform
from conveyor_connectors.validation import check_written
from conveyor_registry.model.nested_config import flatten
from conveyor_sdk import SdkError
from conveyor_sdk.testing import run_pipeline
from conveyor_sql import references

JOIN = "SELECT id, city FROM input JOIN shops USING (shop)"


@pytest.fixture
def shops(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(references, "WAIT_S", 600)
    (tmp_path / "shops.csv").write_text("shop,city\nb,Bern\n")
    return tmp_path / "shops.csv"


@pytest.mark.long
class TestWithoutState(TransformConformance):
    connector, promises = Sql, ()

    def create(self, place):
        return {"query": "SELECT id, name AS label FROM input WHERE id % 4 <> 1"}

    def expected(self, rows):
        return [{"id": row["id"], "label": row["name"]} for row in rows if row["id"] % 4 != 1]


@pytest.mark.long
class TestWithTable(TransformConformance):
    connector, promises = Sql, ("transactional", "paths")

    def create(self, place):
        (place.directory / "shops.csv").write_text("city\nBern\n")
        tables = {"shops": place.directory / "shops.csv"}
        return {"query": "SELECT id, name, city FROM input, shops", "tables": tables}

    def expected(self, rows):
        return [row | {"city": "Bern"} for row in rows]


def test_a_redelivery_repeats_its_outputs_after_the_table_has_changed(shops, tmp_path):
    config = {"query": JOIN, "tables": {"shops": shops}}
    rows = [{"id": 1, "shop": "a"}, {"id": 2, "shop": "b"}, {"id": 3, "shop": "a"}]
    first = run_transform(Sql, config, tmp_path, rows[:2], end=False).rows
    assert first == [{"id": 2, "city": "Bern"}]
    shops.write_text("shop,city\na,Oslo\n")
    assert run_transform(Sql, config, tmp_path, rows).rows == [*first, {"id": 3, "city": "Oslo"}]


MANIFEST = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: shop}
spec:
  stages:
    - {id: files, source: connector/files, config: {path: "events/*.jsonl", eventTime: seen}}
    - id: sums
      transform: connector/sql
      config:
        query: >
          SELECT city, sum(cents) AS cents, max(tags[1]) AS tag FROM input JOIN shops USING (shop)
          GROUP BY city, time_bucket(INTERVAL '10 minutes', seen)
        types: {cents: integer, tags: "VARCHAR[]"}
        tables: {shops: shops.csv}
    - {id: table, sink: connector/sqlite, config: {path: out.sqlite, table: sums}}
"""


@pytest.mark.long
def test_a_manifest_runs_in_process(shops):
    Path("pipeline.yaml").write_text(MANIFEST)
    rows = [{"shop": "b", "cents": n, "seen": f"2026-01-01T00:{n:02}:00Z"} for n in (1, 2, 11)]
    run = run_pipeline("pipeline.yaml", fixtures={"files": rows}, crashes=0.3, seed=1)
    expected = [{"city": "Bern", "cents": cents, "tag": None} for cents in (3, 11)]
    assert (run.written, run.dead_letters) == (expected, [])


TWO_STREAMS = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: shop}
spec:
  stages:
    - {id: a, source: connector/files, config: {path: a.jsonl, eventTime: seen}}
    - {id: b, source: connector/files, config: {path: b.jsonl, eventTime: seen}}
    - id: pairs
      transform: connector/sql
      config:
        query: SELECT a.id, note FROM a JOIN b ON b.seen BETWEEN a.seen AND a.seen + INTERVAL 1 HOUR
        types: {b: {note: text}}
    - {id: table, sink: connector/sqlite, config: {path: out.sqlite, table: pairs}}
  edges: [{from: a, to: pairs}, {from: b, to: pairs}, {from: pairs, to: table}]
"""


@pytest.mark.long
def test_a_joined_stream_may_omit_a_field_that_is_declared_for_it(shops):
    Path("pipeline.yaml").write_text(TWO_STREAMS)
    rows = [{"id": 1, "seen": "2026-01-01T00:00:00Z"}]
    run = run_pipeline("pipeline.yaml", fixtures={"a": rows, "b": rows})
    assert run.written == [{"id": 1, "note": None}]


def test_a_fixture_replaces_a_table_on_a_server(shops):
    server = '{url: "${env:URL}", password: "${env:PASSWORD}", table: shops}'
    Path("pipeline.yaml").write_text(MANIFEST.replace("shops.csv", server))
    fixtures = {"files": [{"shop": "a", "cents": 1, "seen": "2026-01-01T00:00:00Z"}]}
    with pytest.raises(SdkError, match=r'fixtures={"sums\.shops"'):
        run_pipeline("pipeline.yaml", fixtures=fixtures)
    fixtures["sums.shops"] = [{"shop": "b"}, {"shop": "a", "city": "Oslo"}]
    assert run_pipeline("pipeline.yaml", fixtures=fixtures).written[0]["city"] == "Oslo"


def test_check_reports_the_query_and_each_table(stage, shops):
    tables = {"shops": "shops.csv", "rates": "rates.csv"}
    query, found, missing = Sql(query=JOIN, tables=tables).check(stage)
    assert [query.status, found.status, missing.status] == ["ok", "ok", "error"]
    assert found.message == "rows: 1; columns: shop VARCHAR, city VARCHAR"
    assert "line 1, column" in Sql(query="SELECT FROM FROM").check(stage)[0].message


def test_tables_need_the_permission_of_the_host(stage, shops):
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"postgresql://app@127.0.0.1:{server.getsockname()[1]}/shop"
        for table in ("shops.csv", {"url": url, "table": "shops"}):
            with pytest.raises(Forbidden):
                Sql(query=JOIN, tables={"shops": table}).build(replace(stage, policy=Policy()))


@pytest.mark.parametrize(
    ("config", "reason"),
    [
        ({"tables": {"input": "a.csv"}}, "is taken"),
        ({"tables": {"a": "a.sqlite"}}, "set table"),
        ({"tables": {"a": {"table": "t"}}}, "either path"),
        ({"tables": {"a": {"path": "a.csv", "key": "id"}}}, "unknown key 'key'"),
        ({"tables": {"a": {"path": "a.db", "table": "t", "sheet": "s"}}}, "not apply"),
        ({"tables": {"a": {"url": "mysql://app:hunter2@db/shop"}}}, "remove the password"),
        ({"tables": {"a": {"password": "hunter2"}}}, "${env:"),
        ({"types": {"n": "BIGNIT"}}, "not a type"),
        ({"types": {"input": {"n": "BIGNIT"}}}, "not a type"),
        ({"types": {"input": {"n": "text"}, "m": "text"}}, "either columns"),
    ],
)
def test_a_wrong_config_is_explained(config, reason):
    messages = " ".join(
        one.message for one in check_written(Sql, flatten({"query": JOIN, **config}))
    )
    assert reason in messages
    assert "hunter2" not in messages
