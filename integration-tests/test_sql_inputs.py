"""A SQL stage on real processes: captured rows, reference tables, large results, several files."""

from __future__ import annotations

import sqlite3
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import psycopg
import pytest
from harness.servers.postgresql import LOGICAL, shared_postgresql

from conveyor_cli.processes import program

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

MANIFEST = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: shop}
spec:
  stages:
    - {id: rows, %s}
    - {id: first, transform: connector/sql, config: {%s}}
    - {id: second, transform: connector/sql, config: {query: "%s"}}
    - {id: out, sink: connector/sqlite, config: {path: out.sqlite, table: out, %s}}
  edges:
    - {from: rows, to: first, order: key}
    - {from: first, to: second, order: key}
    - {from: second, to: out, order: key}
"""


@contextmanager
def running(project: Path, *parts: str) -> Iterator[subprocess.Popen[bytes]]:
    (project / "pipeline.yaml").write_text(MANIFEST % parts)
    with subprocess.Popen([program("conveyor"), "run", project]) as process:
        try:
            yield process
        finally:
            process.terminate()


def written(project: Path) -> list[Any]:
    with closing(sqlite3.connect(project / "out.sqlite")) as db, suppress(sqlite3.OperationalError):
        return db.execute("SELECT * FROM out ORDER BY 1").fetchall()
    return []


def why(project: Path) -> str:
    command = [program("conveyor"), "why", "shop"]
    return subprocess.run(command, cwd=project, capture_output=True, text=True, check=False).stdout


def wait_until(condition: Callable[[], bool], process: subprocess.Popen[bytes]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        assert process.poll() is None
        assert time.monotonic() < deadline
        time.sleep(0.2)


@pytest.mark.servers
def test_captured_rows_join_a_table_that_is_refreshed(tmp_path: Path) -> None:
    with shared_postgresql(**LOGICAL) as uri, psycopg.connect(uri, autocommit=True) as db:
        db.execute("CREATE TABLE orders (id int PRIMARY KEY, price numeric(6, 2))")
        db.execute("INSERT INTO orders VALUES (1, 9), (2, 10.5)")
        db.execute("CREATE TABLE shop AS SELECT 'Bern' AS city")
        source = f'source: connector/postgres-cdc, config: {{url: "{uri}", tables: [orders]}}'
        lookup = (
            'query: "SELECT city, price FROM input, shop", '
            f'tables: {{shop: {{url: "{uri}", table: shop, refresh: 10ms}}}}'
        )
        rest = "SELECT city, sum(price)::DOUBLE FROM input GROUP BY city", "mode: upsert, key: city"
        with running(tmp_path, source, lookup, *rest) as process:
            wait_until(lambda: written(tmp_path) == [("Bern", 19.5)], process)
            db.execute("UPDATE shop SET city = 'Oslo'")
            time.sleep(0.1)
            db.execute("INSERT INTO orders VALUES (3, 1)")
            wait_until(lambda: written(tmp_path)[1:] == [("Oslo", 1)], process)

            db.execute("ALTER TABLE shop RENAME TO missing")
            db.execute("INSERT INTO orders VALUES (4, 2)")
            wait_until(lambda: written(tmp_path)[1:] == [("Oslo", 3)], process)

            db.execute("ALTER TABLE missing RENAME TO shop")
            db.execute("UPDATE orders SET price = 100 WHERE id = 1")
            wait_until(lambda: "retract" in why(tmp_path), process)
            db.execute("INSERT INTO orders VALUES (5, 4)")
        with running(tmp_path, source, f"{lookup}, changes: skip", *rest) as process:
            wait_until(lambda: written(tmp_path) == [("Bern", 19.5), ("Oslo", 7)], process)


def test_a_table_grows_fifty_times(tmp_path: Path) -> None:
    lines = [f'{{"shop": "north", "text": "{n:0200}"}}\n' for n in range(5_000)]
    (tmp_path / "rows.jsonl").write_text("".join(lines))
    with running(
        tmp_path,
        "source: connector/files, config: {path: rows.jsonl}",
        'query: "SELECT *, unnest(range(50)) AS n FROM input"',
        "SELECT shop, count(text) AS n FROM input GROUP BY shop",
        "mode: upsert, key: shop",
    ) as process:
        assert process.wait() == 0
    assert written(tmp_path) == [("north", 250_000)]


def test_no_row_of_large_overlapping_files_is_late(tmp_path: Path) -> None:
    for server in "abc":
        (tmp_path / f"{server}.csv").write_text("\n".join(["seen", *map(str, range(360_000))]))
    with running(
        tmp_path,
        'source: connector/files, config: {path: "*.csv", eventTime: seen, '
        "types: {seen: {type: time, format: unix}}}",
        "query: \"SELECT count(*) AS n FROM input GROUP BY date_trunc('hour', seen)\"",
        "SELECT n, count(*) AS hours FROM input GROUP BY n",
        "mode: upsert, key: n",
    ) as process:
        assert process.wait() == 0
    assert written(tmp_path) == [(3 * 3600, 100)]
