"""Declared aggregations close the windows of an idle source exactly once, without a clock."""

from __future__ import annotations

import sqlite3
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.long, pytest.mark.timeout(300)]

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: quiet}
spec:
  delivery: exactly-once
  stages:
    - {id: orders, source: orders, watermark: {maxOutOfOrderness: 0s, idleTimeout: 6s}}
    - {id: fine, transform: fine}
    - {id: coarse, transform: coarse}
    - {id: totals, sink: totals}
  edges:
    - {from: orders, to: fine}
    - {from: fine, to: coarse}
    - {from: coarse, to: totals}
"""
SERVICES = {"orders": ("orders",), "windows": ("fine", "coarse", "totals")}


async def test_chained_windows_close_once_although_a_tick_is_interrupted(tmp_path: Path) -> None:
    """The stages and their sidecar die after a tick has emitted a window that is not written."""
    table = sqlite3.connect(tmp_path / "totals.sqlite", timeout=30)
    with table:
        table.execute("CREATE TABLE totals (start, n)")
    environment = {"IDLE_DIRECTORY": str(tmp_path), "HEARTBEAT_INTERVAL_SECS": "1"}

    def written() -> list[int]:
        return [n for (n,) in table.execute("SELECT n FROM totals")]

    async with deployed(tmp_path, routers=1, environment=environment) as running:
        processes = running.cluster.processes
        for name, services in SERVICES.items():
            running.cluster.add_service(name, app("idle_services", *services))
        running.cluster.start()
        await running.wait_for_services(4)
        await running.apply(PIPELINE)
        await wait_until((tmp_path / "started").exists, "the source", timeout_seconds=60)
        (tmp_path / "send-0").touch()
        await wait_until(lambda: written() == [5], "the first window", timeout_seconds=60)
        (tmp_path / "hold").touch()
        (tmp_path / "send-1").touch()
        await wait_until((tmp_path / "held").exists, "the second window", timeout_seconds=60)
        for name in ("windows-sidecar", "windows"):
            processes[name].kill()
        (tmp_path / "hold").unlink()
        for name in ("windows-sidecar", "windows"):
            processes[name].start()
        await wait_until(lambda: len(written()) > 1, "its redelivery", timeout_seconds=60)
        (tmp_path / "started").unlink()
        await running.conveyor("checkpoint", "trigger", "quiet", "--to", f"{tmp_path}/saved/")
        await wait_until((tmp_path / "started").exists, "the resumed source", timeout_seconds=60)
        (tmp_path / "send-2").touch()
        await wait_until(lambda: len(written()) > 2, "the third window", timeout_seconds=60)
    assert written() == [5, 5, 5]
    assert table.execute("SELECT count(DISTINCT start) FROM totals").fetchone() == (3,)
