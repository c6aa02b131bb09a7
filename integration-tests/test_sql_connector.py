"""`conveyor run` on manifests with SQL stages, into real sinks."""

from __future__ import annotations

import json
import sqlite3
import subprocess
from contextlib import closing
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

import duckdb
import psycopg
import pyarrow.parquet as pq
import pytest
from harness.servers.postgresql import make_database
from psycopg.rows import dict_row

from conveyor_cli.processes import program

pytestmark = [pytest.mark.timeout(240), pytest.mark.long]

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
HEAD = """\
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
"""
SUMS = """\
          SELECT shop, time_bucket(INTERVAL '10 minutes', seen) AS slot, sum(cents) AS cents
          FROM input GROUP BY ALL
"""
SQLITE = "    - {id: table, sink: connector/sqlite, config: {path: out.sqlite, table: sums}}\n"
TYPES = """\
          SELECT city, date_trunc('hour', seen) AS slot, sum(cents) AS cents, avg(cents) AS mean,
            sum(cents * rate) AS price, bool_or(cents > 1) AS flag, min(seen)::DATE AS day,
            max(seen) - min(seen) AS span, list(cents ORDER BY cents) AS amounts,
            {'total': sum(cents)} AS nested, json_object('n', count(*)) AS document,
            min(token) AS token, encode(city) AS bytes
          FROM input JOIN shops USING (shop) GROUP BY city, slot
        tables:
          shops: {url: "${env:DATABASE}", password: "${env:PASSWORD}", table: shops, refresh: 1s}
    - {id: server, sink: connector/postgres, config: {url: "${env:DATABASE}", table: sums}}
    - {id: parquet, sink: connector/files, config: {path: parquet}}
    - {id: jsonl, sink: connector/files, config: {path: jsonl, format: jsonl}}
"""
EDGES = """\
  edges:
    - {from: files, to: sums}
    - {from: sums, to: table}
    - {from: sums, to: server}
    - {from: sums, to: parquet}
    - {from: sums, to: jsonl}
"""


def run(project: Path, manifest: str, events: int) -> list[dict[str, Any]]:
    """Run a manifest on one event per second, and return the rows in SQLite."""
    (project / "pipeline.yaml").write_text(manifest)
    (project / "events").mkdir()
    with (project / "events/1.jsonl").open("w") as file:
        for n in range(events):
            seen = (NOON + timedelta(seconds=n)).isoformat()
            print(
                json.dumps({"shop": ["a", "b", None][n % 3], "seen": seen, "cents": n}), file=file
            )
    command = [program("conveyor"), "run", str(project), "--timeout=200s"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    with closing(sqlite3.connect(project / "out.sqlite")) as connection:
        connection.row_factory = sqlite3.Row
        return list(map(dict, connection.execute("SELECT * FROM sums ORDER BY cents")))


def test_windows_have_the_rows_of_duckdb(tmp_path: Path) -> None:
    rows = run(tmp_path, HEAD + SUMS + SQLITE, 30_000)
    with duckdb.connect() as connection:
        columns = {"shop": "VARCHAR", "seen": "TIMESTAMPTZ", "cents": "BIGINT"}
        connection.read_json(str(tmp_path / "events/*"), columns=columns).create("input")
        expected = connection.sql(SUMS).order("cents").to_arrow_table().to_pylist()
    assert [row | {"slot": datetime.fromisoformat(row["slot"])} for row in rows] == expected


def test_result_types_arrive_in_each_sink(
    tmp_path: Path, postgresql: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    url, token = make_database(postgresql, "sql_result_types"), UUID(int=7)
    monkeypatch.setenv("DATABASE", url)
    monkeypatch.setenv("PASSWORD", "not-checked")
    with psycopg.connect(url, autocommit=True, row_factory=dict_row) as connection:
        connection.execute(
            "CREATE TABLE shops (shop text, city text, rate numeric(4,2), token uuid)"
        )
        connection.execute("INSERT INTO shops VALUES ('a', 'Ulm', 1.10, %s)", [token])
        in_sqlite = run(tmp_path, HEAD + TYPES + SQLITE + EDGES, 4)
        in_postgresql = connection.execute("SELECT * FROM sums").fetchall()

    plain = {"city": "Ulm", "cents": 3, "mean": 1.5, "flag": True, "span": "00:00:03"}
    typed = {"slot": NOON, "price": Decimal("3.30"), "day": date(2026, 1, 1), "token": token}
    texts = {name: str(value).replace(" ", "T") for name, value in typed.items()}
    nested = {"amounts": [0, 3], "nested": {"total": 3}, "document": {"n": 2}}
    encoded = {name: json.dumps(value).replace(" ", "") for name, value in nested.items()}
    row = {**plain, **typed, **nested, "bytes": b"Ulm"}
    assert in_postgresql == [row]
    assert in_sqlite == [row | texts | encoded]
    [lines], [parquet] = tmp_path.glob("jsonl/*.jsonl"), tmp_path.glob("parquet/*.parquet")
    assert json.loads(lines.read_text()) == row | texts | {"bytes": "VWxt"}
    strings = {"token": texts["token"], "document": encoded["document"]}
    assert pq.read_table(parquet).to_pylist() == [row | strings]
