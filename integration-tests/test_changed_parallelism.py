"""A stateful transform stays exactly-once while it is scaled up and down."""

from __future__ import annotations

import sqlite3
from collections import Counter
from pathlib import Path

import psycopg
import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import wait_until

pytestmark = pytest.mark.asyncio

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: sales}
spec:
  delivery: exactly-once
  stages:
    - {id: sales, source: sales}
    - {id: per-minute, transform: per-minute, parallelism: INSTANCES, retry: {attempts: 10}}
    - {id: results, sink: results}
  edges:
    - {from: sales, to: per-minute, order: key}
    - {from: per-minute, to: results}
"""
PRODUCTS = 30
LATEST = 300
"""The number of recent rows that show which instances are active."""


@pytest.mark.long
async def test_counts_and_windows_are_exact_from_one_instance_to_three_to_two(
    tmp_path: Path, postgresql: str
) -> None:
    """Results stay exact although an instance is killed after each change of parallelism."""
    path, end = tmp_path / "results.sqlite", tmp_path / "end"
    table = sqlite3.connect(path, timeout=30)
    with table:
        table.execute("CREATE TABLE results (kind, product, number, value)")
    environment = {
        "SPREAD_STATE": postgresql,
        "SPREAD_OUTPUT": str(path),
        "SPREAD_END": str(end),
        "HEARTBEAT_INTERVAL_SECS": "1",
    }

    def counters() -> list[str]:
        """Return the sidecar that counted each sale."""
        found = table.execute("SELECT value FROM results WHERE kind = 'count' ORDER BY rowid")
        return [sidecar for (sidecar,) in found]

    async def working(instances: int) -> str:
        """Wait until `instances` instances are active, and return the name of one."""
        due = len(counters()) + LATEST
        await wait_until(
            lambda: len(found := counters()) >= due and len(set(found[-LATEST:])) == instances,
            f"{instances} instances to count",
            timeout_seconds=90,
        )
        return counters()[-1].removesuffix("-sidecar")

    async with deployed(tmp_path, routers=1, environment=environment) as running:
        cluster = running.cluster
        cluster.add_service("ends", app("spread_services", "sales", "results"))
        for name in "abc":
            cluster.add_service(name, app("spread_services", "per_minute"))
        cluster.start()
        await running.wait_for_services(5)
        for instances, suffixes in ((1, []), (3, [""]), (2, ["", "-sidecar"])):
            await running.apply(PIPELINE.replace("INSTANCES", str(instances)))
            name = await working(instances)
            victims = [cluster.processes[name + suffix] for suffix in suffixes]
            for victim in victims:
                victim.kill()
            for victim in victims:
                victim.start()
            await working(instances)
        end.mkdir()
        await running.wait_for_phase("sales", "Completed", timeout_seconds=120)

    counts, minutes = Counter[int](), Counter[tuple[int, int]]()
    for partition in range(2):
        for offset in range(int((end / str(partition)).read_text())):
            product = (7 * offset + partition) % PRODUCTS
            counts[product] += 1
            minutes[product, offset // 60] += offset % 11
    rows = "SELECT product, number, value FROM results WHERE kind = ? ORDER BY product, number"
    assert [row[:2] for row in table.execute(rows, ("count",))] == [
        (product, number + 1) for product in sorted(counts) for number in range(counts[product])
    ]
    assert table.execute(rows, ("minute",)).fetchall() == [
        (*minute, total) for minute, total in sorted(minutes.items())
    ]
    with psycopg.connect(postgresql) as connection:
        stored = connection.execute("SELECT key, value FROM conveyor_state WHERE name = 'counts'")
        assert {int(key.strip('"')): int(value) for key, value in stored} == counts
        assert connection.execute("SELECT 1 FROM conveyor_state_commits").fetchone()
