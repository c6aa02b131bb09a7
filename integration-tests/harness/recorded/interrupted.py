"""Exactly-once pipelines that are killed with records in flight, to be resumed by a later release.

The application is `tools/compatibility/application/sales.py`. When it is killed:

- each source partition is committed up to `COMMITTED`, and has been read up to `READ`;
- the transforms and all sinks but `held` have processed the records in between, so they have to
  recognize them on redelivery, and `held` depends on the outputs that the transforms have stored;
- the two-phase sink has a transaction that is decided but not committed;
- the state in `logged.sqlite` has changes that are only in its log.
"""

from __future__ import annotations

import asyncio
import contextlib
import csv
import json
import shutil
import sqlite3
import sys
import tempfile
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import psycopg
from compatibility.release import APPLICATION
from compatibility.stored import OF_PROCESSES
from confluent_kafka import Producer
from deltalake import DeltaTable

from conveyor_cli.processes import free_ports, wait_until
from harness.deployment import Deployment, deployed
from harness.recorded.databases import on_postgresql, postgresql_dump
from harness.recorded.places import Servers
from harness.servers.kafka_clients import committed, make_topic, unique

CHECKPOINTS = (4, 8)
COMMITTED, READ, SALES = 12, 22, 30
STATEFUL = ("sqlite-state", "postgresql-state")
PIPELINES = ("sinks", "logged-state", *STATEFUL)
SINKS = ("sqlite", "postgresql", "files", "objects", "delta", "kafka", "two-phase", "held")
REJECTED = "north-4-0"
"""The item that is a dead letter of the SQLite sink."""
TOPICS = {"items": {}, "conveyor-written": {"cleanup.policy": "compact"}}
TIMEOUT_S = 90
TRANSIENT = shutil.ignore_patterns(*OF_PROCESSES, "logs", "*-shm", "hold", "decided")


def item_ids(sales: int) -> list[str]:
    """Return what each sink of the pipeline `sinks` should have after so many sales, sorted."""
    stores = ("north", "south")
    return sorted(f"{s}-{n}-{item}" for s in stores for n in range(sales) for item in range(n % 3))


class Sales:
    """The application's cluster and its destinations."""

    def __init__(self, running: Deployment, database: str, broker: str, prefix: str) -> None:
        self.running = running
        self.directory = running.cluster.directory
        self.database = database
        self.broker = broker
        self._items_topic = f"{prefix}items"

    def allow(self, sales: int) -> None:
        """Let the sources read up to an offset."""
        (self.directory / "limit.tmp").write_text(str(sales))
        (self.directory / "limit.tmp").replace(self.directory / "limit")

    async def conveyor(self, *arguments: str) -> str:
        """Run a command that has to succeed; return its output."""
        code, output = await self.running.said(*arguments)
        assert code == 0, f"conveyor {' '.join(arguments)}: {output}"
        return output

    async def offsets(self, pipeline: str) -> list[int]:
        """Return the committed offset of each source partition."""
        status = await self.running.admin.pipeline_status(pipeline)
        return [position.ordinal for position in status.positions]

    async def until(self, condition: Callable[[], Any], what: str) -> None:
        """Wait for a condition; a process that exits meanwhile is an error."""
        processes = list(self.running.cluster.processes.values())
        await wait_until(condition, what, timeout_seconds=TIMEOUT_S, needs=processes)

    async def advance(self, sales: int) -> None:
        """Let the sources read up to an offset, and wait until it is committed."""

        async def is_committed() -> bool:
            found = [offset for name in PIPELINES for offset in await self.offsets(name)]
            return found == [sales] * (len(PIPELINES) + 1)

        self.allow(sales)
        await self.until(is_committed, f"offset {sales} to be committed")

    def results(self, stage: str) -> list[dict[str, Any]]:
        """Return the rows that `PIPELINE/STAGE` has written to `results.sqlite`, in order."""
        path = self.directory / "results.sqlite"
        with contextlib.closing(sqlite3.connect(path, timeout=30)) as connection:
            query = "SELECT row FROM results WHERE stage = ? ORDER BY rowid"
            return [json.loads(row) for (row,) in connection.execute(query, (stage,))]

    def items(self, sink: str) -> list[str]:
        """Return the IDs in a sink's destination, sorted, read without the SDK."""
        return sorted(row["id"] for row in self._rows(sink))

    def _rows(self, sink: str) -> list[dict[str, Any]]:
        match sink:
            case "postgresql":
                with psycopg.connect(self.database) as connection:
                    return [{"id": one} for (one,) in connection.execute("SELECT id FROM items")]
            case "files":
                lines = (self.directory / "files" / "items.csv").read_text().splitlines()
                return list(csv.DictReader(lines))
            case "objects":
                files = self.directory.glob("objects/*.jsonl")
                return [json.loads(row) for file in files for row in file.read_text().splitlines()]
            case "delta":
                table = DeltaTable(self.directory / "delta")
                return table.to_pyarrow_table(engine="datafusion").to_pylist()
            case "kafka":
                messages = committed(self.broker, self._items_topic)
                return [json.loads(one.value()) for one in messages]
            case "two-phase":
                files = self.directory.glob("exports/*.json")
                return [row for file in files for row in json.loads(file.read_text())]
        return self.results(f"sinks/{sink}")


@contextlib.asynccontextmanager
async def _cluster(
    directory: Path, server: Servers, sql: str, messages: dict[str, Any], prefix: str = ""
) -> AsyncIterator[Sales]:
    """Fill a database and the topics, and start a router; define the other two processes."""
    with on_postgresql(server("postgresql")) as database:
        database.sql(sql)
        url, broker = database.config["url"], server("kafka").servers
        producer = Producer({"bootstrap.servers": broker})
        for topic, settings in TOPICS.items():
            make_topic(broker, prefix + topic, config=settings)
            for key, value in messages.get(topic, ()):
                producer.produce(prefix + topic, key=key, value=value, partition=0)
        assert producer.flush(TIMEOUT_S) == 0
        del producer
        settings = {
            "CONVEYOR_CLUSTER__ACCEPT_COPIED_DATA": "true",
            "CONVEYOR_BACKUP__URL": str(directory / "backups"),
        }
        async with deployed(directory, routers=1, router_environment=settings) as running:
            service, data_plane = free_ports(2)
            servers = {"PORT": str(service), "SALES_POSTGRESQL": url, "SALES_KAFKA": broker}
            command = [sys.executable, str(directory / "sales.py")]
            running.cluster.add("application", command, servers)
            running.cluster.add_sidecar("sidecar", data_plane, [service])
            yield Sales(running, url, broker, prefix)


@contextlib.asynccontextmanager
async def resumed(recording: Path, directory: Path, server: Servers) -> AsyncIterator[Sales]:
    """Start the router on a copy of a recording. The caller starts the other processes."""
    shutil.copytree(recording, directory, dirs_exist_ok=True)
    sql = (recording / "postgresql.sql").read_text()
    messages = json.loads((recording / "kafka.json").read_text())
    # The broker is shared, so the copy of the application gets topics of its own.
    prefix, code = unique("sales") + "-", (recording / "sales.py").read_text()
    code = code.replace('(row, "items")', f'(row, "{prefix}items")')
    code = code.replace('_KAFKA"])', f'_KAFKA"], dedup_topic="{prefix}conveyor-written")')
    (directory / "sales.py").write_text(code)
    async with _cluster(directory, server, sql, messages, prefix) as sales:
        yield sales


async def record(recording: Path, server: Servers) -> None:
    """Run the application, kill it, and keep everything that it has stored."""
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        for file in APPLICATION.glob("sales.*"):
            shutil.copyfile(file, directory / file.name)
        async with _cluster(directory, server, "CREATE TABLE items (id text)", {}) as sales:
            await _run_until_killed(sales)
            (directory / "postgresql.sql").write_text(postgresql_dump(sales.database))
            messages = {topic: _messages(sales.broker, topic) for topic in TOPICS}
            (directory / "kafka.json").write_text(json.dumps(messages, indent=1) + "\n")
        shutil.copytree(directory, recording, ignore=TRANSIENT)
        with contextlib.closing(sqlite3.connect(directory / "logged.sqlite")) as state:
            logged = state.execute("SELECT 1 FROM conveyor_state_log").fetchall()
        assert logged, "the state log was flushed before the kill: record again"


async def _run_until_killed(sales: Sales) -> None:
    directory, running = sales.directory, sales.running
    sales.allow(0)
    running.cluster.start()
    await running.wait_for_services(14, TIMEOUT_S)
    await sales.conveyor("apply", "-f", str(directory / "sales.yaml"))
    for offset in CHECKPOINTS:  # the second checkpoint in a directory is incremental
        await sales.advance(offset)
        for pipeline in STATEFUL:
            await sales.conveyor(
                "checkpoint", "trigger", pipeline, f"--to={directory}/checkpoints/"
            )
    for pipeline in STATEFUL:
        file = directory / f"{pipeline}.checkpoint"
        await sales.conveyor("checkpoint", "trigger", pipeline, f"--to={file}")
    await sales.advance(COMMITTED)

    def is_processed() -> bool:
        expected = set(item_ids(READ)) - {REJECTED}
        sinks = (sink for sink in SINKS if sink not in {"two-phase", "held"})
        emitted = (
            {row.get("sale") for row in sales.results(f"{p}/written")} for p in PIPELINES[1:]
        )
        return (
            (directory / "decided").exists()
            and all(READ - 1 in numbers for numbers in emitted)
            and all(expected <= set(sales.items(sink)) for sink in sinks)
        )

    (directory / "hold").touch()
    sales.allow(READ)
    await sales.until(is_processed, "the records in flight to be processed")
    for name in ("application", "sidecar"):
        running.cluster.processes[name].kill()
    await asyncio.to_thread(running.cluster.close)


def _messages(broker: str, topic: str) -> list[list[str | None]]:
    """Return the key and value of each committed message."""
    return [
        [None if part is None else part.decode() for part in (message.key(), message.value())]
        for message in committed(broker, topic)
    ]
