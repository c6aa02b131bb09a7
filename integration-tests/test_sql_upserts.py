"""Running aggregates over several partitions end as DuckDB's result in a SQL sink."""

import json
import sqlite3
import subprocess
from collections import Counter
from contextlib import closing
from pathlib import Path

import duckdb
import pytest

from conveyor_cli.processes import program

pytestmark = [pytest.mark.timeout(240), pytest.mark.long]

QUERIES = {
    "tills": ("SELECT shop, Till, count(*), avg(cents) FROM input GROUP BY ALL", ["shop", "till"]),
    "shops": ("SELECT shop, sum(cents) AS cents FROM input GROUP BY shop", ["shop"]),
    "total": ("SELECT count(*) AS n, max(cents) AS most FROM input", []),
    "none": ("SELECT count(*) AS n, sum(cents) AS cents FROM input WHERE cents < 0", []),
}


def manifest() -> str:
    stages: list[dict[str, object]] = [
        {"id": "files", "source": "connector/files", "config": {"path": "*.jsonl"}}
    ]
    edges = []
    for name, (query, key) in QUERIES.items():
        table = {"path": f"{name}.sqlite", "table": "t", "mode": "upsert", "key": key}
        stages.append({"id": name, "transform": "connector/sql", "config": {"query": query}})
        stages.append({"id": f"{name}-table", "sink": "connector/sqlite", "config": table})
        edges.append({"from": "files", "to": name, "order": "key"})
        edges.append({"from": name, "to": f"{name}-table", "order": "key"})
    head = {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": {"name": "shop"}}
    return json.dumps({**head, "spec": {"stages": stages, "edges": edges}})


def test_null_composite_and_absent_keys(tmp_path: Path) -> None:
    (tmp_path / "pipeline.yaml").write_text(manifest())
    for part in range(4):
        rows = [
            {"shop": ["a", "", None][n % 3], "till": n % 1001 or None, "cents": n * part}
            for n in range(50_000)
        ]
        (tmp_path / f"{part}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    command = [program("conveyor"), "run", str(tmp_path), "--timeout=120s"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    for name, (query, _) in QUERIES.items():
        expected = duckdb.sql(f"WITH input AS (FROM '{tmp_path}/*.jsonl') {query}").fetchall()
        with closing(sqlite3.connect(tmp_path / f"{name}.sqlite")) as connection:
            assert Counter(connection.execute("SELECT * FROM t")) == Counter(expected), name
