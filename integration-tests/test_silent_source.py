"""A clock closes the windows of an idle source exactly once, despite process kills."""

from __future__ import annotations

import sqlite3
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.long]

RECORDS = 300
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: quiet}
spec:
  delivery: exactly-once
  stages:
    - {id: orders, source: orders, watermark: {maxOutOfOrderness: 0s, idleTimeout: 2s}}
    - {id: clock, source: clock, watermark: {maxOutOfOrderness: 0s}}
    - {id: per-second, transform: per-second}
    - {id: totals, sink: totals}
  edges:
    - {from: orders, to: per-second}
    - {from: clock, to: per-second}
    - {from: per-second, to: totals}
"""
SERVICES = {"orders": ("orders",), "per-second": ("per_second", "ticks"), "totals": ("totals",)}


async def test_the_last_windows_of_a_silent_source_are_given_out_once(tmp_path: Path) -> None:
    """The last windows are emitted once after the transform and its sidecar are killed."""
    path = tmp_path / "totals.sqlite"
    table = sqlite3.connect(path, timeout=30)
    with table:
        table.execute("CREATE TABLE totals (start PRIMARY KEY, records)")
    environment = {
        "SILENT_RECORDS": str(RECORDS),
        "SILENT_STATE": str(tmp_path / "state.sqlite"),
        "SILENT_OUTPUT": str(path),
        "HEARTBEAT_INTERVAL_SECS": "1",
    }

    def written() -> int:
        return table.execute("SELECT coalesce(sum(records), 0) FROM totals").fetchone()[0]

    async with deployed(tmp_path, routers=1, environment=environment) as running:
        processes = running.cluster.processes
        for name, services in SERVICES.items():
            running.cluster.add_service(name, app("silent_services", *services))
        running.cluster.start()
        await running.wait_for_services(4)
        await running.apply(PIPELINE)
        await wait_until(lambda: written() > RECORDS / 3, "first windows", timeout_seconds=60)
        for name in ("per-second", "per-second-sidecar"):
            processes[name].kill()
            processes[name].start()
        await wait_until(lambda: written() >= RECORDS, "the last windows", timeout_seconds=60)
    assert written() == RECORDS
