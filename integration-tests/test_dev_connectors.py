"""Projects without code: `conveyor dev` starts a connector host for them."""

from __future__ import annotations

import contextlib
import functools
import http.server
import json
import os
import re
import signal
import sqlite3
import subprocess
import threading
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Producer
from harness.dev_session import running
from harness.servers.kafka import KafkaCluster

from conveyor_cli.processes import program

pytestmark = pytest.mark.timeout(180)

LOAD = """\
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: load}
spec:
  delivery: exactly-once
  stages:
    - {id: files, source: connector/files, config: {path: "inbox/*", format: csv}}
    - id: clean
      transform: connector/map
      config:
        steps:
          - cast: {quantity: integer}
          - filter: "cel: value.quantity > 0"
          - drop: [card]
    - {id: table, sink: connector/sqlite, config: {path: shop.sqlite, table: orders}}
"""
PRINT = """\
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: print}
spec:
  stages:
    - {id: orders, source: connector/generate, config: {count: "${env:ORDERS}"}}
    - {id: ids, transform: connector/map, config: {steps: [{select: [id]}]}}
    - {id: out, sink: connector/stdout}
"""


def orders(project: Path, columns: str = "*") -> list[tuple[Any, ...]]:
    database = project / "shop.sqlite"
    if not database.exists():
        return []
    with contextlib.closing(sqlite3.connect(database)) as connection:
        try:
            return sorted(connection.execute(f"SELECT {columns} FROM orders"))
        except sqlite3.OperationalError:  # There is no table yet.
            return []


def said(project: Path) -> str:
    return (project / "dev.log").read_text()


def conveyor(project: Path, *words: str) -> subprocess.CompletedProcess[str]:
    """Run a command against the project's router."""
    (address,) = re.findall(r"started at ([\d.:]+)", said(project))[-1:]
    command = [program("conveyor"), "--endpoint", address, *words]
    return subprocess.run(command, cwd=project, capture_output=True, text=True, check=False)


def new(directory: Path, template: str) -> Path:
    subprocess.run([program("conveyor"), "new", "shop", "-t", template], cwd=directory, check=True)
    return directory / "shop"


def test_a_manifest_and_its_files_are_a_whole_project(tmp_path: Path) -> None:
    (tmp_path / "load.yaml").write_text(LOAD)
    (tmp_path / "inbox").mkdir()
    (tmp_path / "inbox/a.csv").write_text("id,quantity,card\n007,2,4111\n008,0,5555\n")
    (tmp_path / "inbox/b.csv").write_text("id,quantity,card\n009,many,4111\n010,5,5555\n")
    with running(tmp_path, signal.SIGINT) as wait_for:
        wait_for(lambda: "Completed" in said(tmp_path))
        wait_for(lambda: "4 read, 2 written, 1 filtered, 1 dead letter" in said(tmp_path))
    assert orders(tmp_path) == [("007", 2), ("010", 5)]
    assert "warning" not in said(tmp_path)


@pytest.mark.long
def test_the_host_starts_when_needed_and_follows_its_policy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A mistake is located, a denied connector waits, and a killed run leaves no process."""
    monkeypatch.setenv("ORDERS", "3")
    (tmp_path / "other.yaml").write_text(
        "apiVersion: conveyor/v1\nkind: Sink\nmetadata: {name: other}\nspec: {}\n"
    )
    (tmp_path / "http.py").write_text("raise SystemExit('the project is on the search path')\n")
    policy = tmp_path / "policy.yaml"
    policy.write_text("conectors: [generate]\n")
    with running(tmp_path, signal.SIGKILL) as wait_for:
        wait_for(lambda: "created" in said(tmp_path))
        assert not re.search("^connectors", said(tmp_path), re.MULTILINE)
        (tmp_path / "print.yaml").write_text(PRINT.replace("select", "selct"))
        wait_for(lambda: "print.yaml:7: " in said(tmp_path) and "policy.yaml:1: " in said(tmp_path))
        policy.write_text("connectors: [generate, map]\n")
        (tmp_path / "print.yaml").write_text(PRINT)
        wait_for(lambda: "stage 'out' waits" in said(tmp_path))
        policy.write_text("connectors: [generate, map, stdout]\n")
        wait_for(lambda: said(tmp_path).count('\n{"id":') == 3)
        checked = conveyor(tmp_path, "connectors", "check", "-f", "print.yaml", "-o", "json")
        assert checked.returncode == 0, checked.stderr
        assert [one["host"][:4] for one in json.loads(checked.stdout)["checks"]] == ["dev-"] * 3
    lines = said(tmp_path).splitlines()
    assert sorted(line for line in lines if line[0] == "{") == [f'{{"id":{n}}}' for n in range(3)]
    assert said(tmp_path).count("policy.yaml:1: ") == 1


@pytest.mark.long
def test_a_missing_driver_is_reported_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    hidden, project = tmp_path / "hidden", tmp_path / "project"
    hidden.mkdir()
    project.mkdir()
    (hidden / "sitecustomize.py").write_text("import sys\nsys.modules['re2'] = None\n")
    monkeypatch.setenv("PYTHONPATH", str(hidden), prepend=os.pathsep)
    (project / "print.yaml").write_text(PRINT)
    with running(project, signal.SIGINT) as wait_for:
        wait_for(lambda: "created" in said(project))
        (project / "print.yaml").write_text(PRINT.replace("[id]", "[product]"))
        wait_for(lambda: "updated" in said(project))
    (line,) = re.findall("pip install .*", said(project))
    assert "google-re2" in line


@pytest.mark.long
def test_the_csv_template_loads_each_file_once_across_runs(tmp_path: Path) -> None:
    """New data files, also beside the manifest, restart nothing."""
    project = new(tmp_path, "csv-to-sqlite")

    def add(number: int) -> None:
        (project / "data.json").write_text(f'{{"id": {number}}}')
        (project / "new.csv").write_text(f"id,product,quantity,cents,card\n{number},milk,1,99,4\n")
        (project / "new.csv").rename(project / f"inbox/orders-{number}.csv")

    with running(project, signal.SIGINT) as wait_for:
        wait_for(lambda: len(orders(project)) == 4)
        add(6)
        wait_for(lambda: len(orders(project)) == 5)
    assert not re.search("restarted|updated|unchanged", said(project))
    add(7)
    with running(project, signal.SIGINT) as wait_for:
        wait_for(lambda: (7,) in orders(project, "id"))
    assert orders(project, "id") == [(1,), (2,), (3,), (5,), (6,), (7,)]
    assert orders(project)[0] == (1, "tea", 2, 450)


@pytest.mark.long
def test_the_api_template_loads_both_pages(tmp_path: Path) -> None:
    import duckdb

    project = new(tmp_path, "api-to-duckdb")
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=project / "api")
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        manifest = project / "pipeline.yaml"
        manifest.write_text(manifest.read_text().replace(":8000", f":{server.server_port}"))
        try:
            with running(project, signal.SIGINT) as wait_for:
                wait_for(lambda: "3 written" in said(project))
        finally:
            server.shutdown()
    with duckdb.connect(project / "support.duckdb", read_only=True) as database:
        found = database.sql("SELECT id, status, epoch(updated_at) FROM tickets ORDER BY id")
        assert found.fetchall() == [
            (1, "open", 1740820500),
            (2, "closed", 1740829200),
            (3, "open", 1740902700),
        ]


@pytest.mark.long
def test_the_kafka_template_copies_a_topic(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kafka: KafkaCluster, postgresql: str
) -> None:
    import psycopg
    from confluent_kafka.admin import AdminClient, NewTopic

    admin = AdminClient({"bootstrap.servers": kafka.servers})
    admin.create_topics([NewTopic("template_orders", 2, 1)])["template_orders"].result()
    producer = Producer({"bootstrap.servers": kafka.servers})
    for number in range(5):
        producer.produce("template_orders", json.dumps({"id": number}))
    assert producer.flush(30) == 0
    project = new(tmp_path, "kafka-to-postgres")
    text = (project / "pipeline.yaml").read_text().replace("localhost:9092", kafka.servers)
    text = re.sub("postgresql://.*", postgresql, text).replace(": orders", ": template_orders")
    (project / "pipeline.yaml").write_text(text)
    monkeypatch.setenv("PGPASSWORD", "any-password")
    with running(project, signal.SIGINT) as wait_for:
        wait_for(lambda: "5 written" in said(project))
    with psycopg.connect(postgresql) as database:
        found = database.execute("SELECT id FROM template_orders ORDER BY id").fetchall()
        database.execute("DROP TABLE template_orders")
    assert found == [(number,) for number in range(5)]
