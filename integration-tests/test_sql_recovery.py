"""SQL stages give DuckDB's rows through kills of every process and the restore of a checkpoint."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sqlite3
import tempfile
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from typing import Any

import duckdb
import pytest
import pytest_asyncio
from harness.deployment import Deployment, deployed
from harness.servers.postgresql import make_database

from conveyor_cli.processes import children_of, free_ports, program
from conveyor_sql.macros import MACROS

pytestmark = [pytest.mark.asyncio, pytest.mark.long, pytest.mark.timeout(600)]

START, ZONE = datetime(2024, 10, 26, 20, tzinfo=UTC), "Europe/Berlin"  # Clocks fall back at hour 5.
SOURCES, FILE_ROWS = ("orders", "payments"), 200
QUERIES = {
    "paid": """
        SELECT o.id, o.shop, o.seen, p.cents FROM orders o LEFT JOIN payments p
        ON o.id = p.id AND p.seen BETWEEN o.seen AND o.seen + INTERVAL '4 minutes'""",
    "best": """
        SELECT shop, epoch(window_end) AS slot, sum(cents) AS total, median(cents) AS middle
        FROM sliding(paid, seen, INTERVAL '20 minutes', INTERVAL '10 minutes')
        GROUP BY shop, window_end
        QUALIFY rank() OVER (PARTITION BY window_end ORDER BY total DESC) <= 3""",
    "visits": """
        SELECT shop, window_start::VARCHAR AS since, count(*) AS n, avg(cents) AS mean
        FROM sessions(orders, seen, INTERVAL '1 minute', shop)
        GROUP BY shop, window_start, window_end""",
    "totals": "SELECT shop, count(*) AS n, sum(cents) AS total FROM paid GROUP BY shop",
}
UPSTREAM = {"paid": SOURCES, "best": ["paid"], "visits": ["orders"], "totals": ["paid"]}
APPENDED = ("best", "visits")
SINKS = {"best": {}, "visits": {}, "totals": {"mode": "upsert", "key": "shop"}}


class Shop:
    """A pipeline of SQL stages on one or more hosts, each with its sidecar."""

    def __init__(self, running: Deployment, sockets: Path, state: str, parallelism: int) -> None:
        self.running, self.directory = running, running.cluster.directory
        self._parallelism, self._files, self._chance = parallelism, 0, Random(0)
        policy, allowed = self.directory / "policy.yaml", [str(self.directory / "data")]
        policy.write_text(json.dumps({"connectors": ["*"], "read": allowed, "write": allowed}))
        for source in SOURCES:
            (self.directory / "data" / source).mkdir(parents=True)
        for n in range(parallelism):
            (sockets / str(n)).mkdir(mode=0o700)
            shared = {"CONVEYOR_DISCOVERY__SOCKETS": str(sockets / str(n))}
            port, unused = free_ports(2)
            running.cluster.add_sidecar(f"sidecar-{n}", port, [unused], shared)
            command = [program("conveyor-connectors"), f"--policy={policy}", f"--label=host={n}"]
            running.cluster.add(f"host-{n}", command, shared | {"CONVEYOR_STATE": state})
        running.cluster.start()

    async def apply(self, *, watch: bool) -> None:
        stages: list[dict[str, Any]] = []
        edges = [{"from": one, "to": name} for name, some in UPSTREAM.items() for one in some]
        for name in SOURCES:
            config = {"path": f"{self.directory}/data/{name}", "eventTime": "seen", "key": "id"}
            config |= {"watch": True, "interval": "100ms", "settle": "0s"} if watch else {}
            watermark = {"maxOutOfOrderness": "6m", "idleTimeout": "1h"}
            source = {"source": "connector/files", "watermark": watermark}
            stages.append({"id": name, **source, "config": config})
        for name, query in QUERIES.items():
            transform = {"transform": "connector/sql", "parallelism": self._parallelism}
            stages.append({"id": name, **transform, "config": {"query": query, "timeZone": ZONE}})
        for name, mode in SINKS.items():
            config = {"path": f"{self.directory}/data/out.sqlite", "table": name, **mode}
            stages.append({"id": f"{name}-out", "sink": "connector/sqlite", "config": config})
            edges.append({"from": name, "to": f"{name}-out"})
        for stage in stages:
            if "path" in stage["config"]:
                stage["match"] = {"labels": {"host": "0"}}
        edges = [edge | {"order": "key"} for edge in edges]
        spec = {"delivery": "exactly-once", "stages": stages, "edges": edges}
        head = {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": {"name": "shop"}}
        await self.running.apply(json.dumps(head | {"spec": spec}))

    def query(self, sql: str) -> list[Any]:
        with closing(sqlite3.connect(self.directory / "data/out.sqlite", timeout=60)) as db, db:
            return db.execute(sql).fetchall()

    async def command(self, *arguments: str) -> None:
        code, output = await self.running.said(*arguments)
        assert code == 0, output

    async def pause(self) -> None:
        await self.command("pause", "shop")
        await self.running.wait_for_phase("shop", "Stopped", 120)

    async def flows(self) -> None:
        """Add input until a window of it is written, and then put another hour in flight.

        A stage gets a new watermark only with its next rows, so one hour may not suffice.
        """
        goal = (START + timedelta(minutes=20 * self._files)).timestamp()
        async with asyncio.timeout(120):
            while not self._has_row(f"best WHERE slot > {goal}"):
                self._add_hour()
                await asyncio.sleep(2)
        self._add_hour()

    async def assert_completes_exactly(self) -> None:
        await self.apply(watch=False)
        await self.running.wait_for_phase("shop", "Completed", 120)
        columns = {"id": "BIGINT", "shop": "VARCHAR", "seen": "TIMESTAMPTZ", "cents": "BIGINT"}
        with duckdb.connect() as db:
            db.execute(f"SET TimeZone = '{ZONE}'; {MACROS}")
            for name in SOURCES:
                db.read_json(f"{self.directory}/data/{name}/*", columns=columns).create(name)
            for name, query in QUERIES.items():
                db.sql(query).create(name)
            for name in SINKS:
                rows = self.query(f"SELECT {', '.join(db.table(name).columns)} FROM {name}")
                assert Counter(rows) == Counter(db.table(name).fetchall()), name

    def _has_row(self, rows: str) -> bool:
        with suppress(sqlite3.OperationalError):  # The sink has yet to create the table.
            return bool(self.query(f"SELECT 1 FROM {rows}"))
        return False

    def _add_hour(self) -> None:
        chance, new = self._chance, self.directory / "new"
        for file in range(self._files, self._files + 3):
            for source in SOURCES:
                rows = [
                    {
                        "id": n,
                        "shop": chance.choice([*"abcdefg", None]),
                        "seen": str(START + timedelta(seconds=6 * n + chance.randrange(300))),
                        "cents": chance.choice([None, *range(20)]),
                    }
                    for n in range(file * FILE_ROWS, (file + 1) * FILE_ROWS)
                ]
                new.write_text("".join(json.dumps(row) + "\n" for row in rows))
                new.replace(self.directory / f"data/{source}/{file:04}.jsonl")
        self._files += 3


@pytest_asyncio.fixture(
    params=[pytest.param(1, id="single"), pytest.param(2, id="parallel", marks=pytest.mark.servers)]
)
async def shop(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Shop]:
    """Two instances of each stage share their state in PostgreSQL."""
    state = str(tmp_path / "state")
    if request.param > 1:
        state = make_database(request.getfixturevalue("postgresql"), tmp_path.name)
    with tempfile.TemporaryDirectory() as sockets:
        async with deployed(tmp_path, routers=1) as running:
            shop = Shop(running, Path(sockets), state, request.param)
            await shop.apply(watch=True)
            await shop.flows()
            yield shop


async def test_kills_change_no_result(shop: Shop) -> None:
    for name, process in shop.running.cluster.processes.items():
        for worker in children_of(process.pid) if name.startswith("host") else ():
            os.kill(worker, signal.SIGKILL)
        process.kill()
        process.start()
        await shop.flows()
    await shop.assert_completes_exactly()


async def test_a_checkpoint_restores_open_windows_joins_and_totals(shop: Shop) -> None:
    saved = shop.directory / "saved"
    await shop.pause()
    await shop.command("checkpoint", "trigger", "shop", "--to", f"{saved}/")
    written = {name: shop.query(f"SELECT max(rowid) FROM {name}")[0][0] for name in APPENDED}
    await shop.command("resume", "shop")
    await shop.flows()

    await shop.pause()
    for name, last in written.items():
        shop.query(f"DELETE FROM {name} WHERE rowid > {last}")
    (checkpoint,) = saved.rglob("*.checkpoint")
    await shop.command("checkpoint", "restore", "--yes", str(checkpoint))
    await shop.command("resume", "shop")
    await shop.flows()
    await shop.assert_completes_exactly()
