"""An error in user code affects only its record, not the service."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed

pytestmark = pytest.mark.asyncio

PIPELINES = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: readings}
spec: {source: readings, sink: shown}
---
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: dated}
spec: {source: dated, sink: shown}
---
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: rows}
spec: {source: rows, steps: [looked-up], sink: shown}
"""
QUICK_S = 20.0
"""Shorter than a call timeout, which a lost response would cost."""


async def test_values_and_connections_stop_nobody(tmp_path: Path) -> None:
    """An invalid value is dead-lettered with its field name, and a lost connection is retried."""
    environment = {
        "OUTPUT_DIRECTORY": str(tmp_path),
        "HEARTBEAT_INTERVAL_SECS": "1",
        "CONVEYOR_DISCOVERY__INTERVAL_MS": "500",
    }

    def written(pipeline: str) -> list[str]:
        return (tmp_path / pipeline).read_text().splitlines()

    async with deployed(tmp_path, routers=1, environment=environment) as running:
        running.cluster.add_service("services", app("unlucky_services"))
        running.cluster.start()
        await running.wait_for_services(5)
        await running.apply(PIPELINES)
        began = time.monotonic()
        for pipeline in ("readings", "dated", "rows"):
            await running.wait_for_phase(pipeline, "Completed")
        assert time.monotonic() - began < QUICK_S

        assert written("readings") == ["{'t': 1.5}", "{'t': 2.5}"]
        shown = await running.conveyor("dlq", "show", "readings", "0@services-sidecar")
        assert "reject after 1 attempt: t: nan is not a JSON value" in shown
        assert "origin     readings/0 #1" in shown
        assert "{'t': nan}" in shown

        assert written("dated") == ["0", "2"]
        listed = await running.conveyor("dlq", "ls", "dated", "-o", "json")
        assert "event_time: 2024-05-01 00:00:00 has no time zone" in listed

        assert sorted(written("rows"), key=int) == [str(number) for number in range(10)]
        assert "no dead letters" in await running.conveyor("dlq", "ls", "rows")
