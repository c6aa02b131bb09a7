"""A sidecar's Prometheus metrics as pipelines are created and deleted."""

from __future__ import annotations

import asyncio
import re
import urllib.request
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed
from harness.typed_pages import ROOT

from conveyor_cli.processes import free_ports, wait_until

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: numbers}
spec: {source: numbers, sink: append}
"""
SIDECAR_METRICS = re.findall(
    r"^\| `(conveyor_(?:sidecar|source|stage|edge|lane)_\w+)` \|.*\| (.+) \|$",
    (ROOT / "docs" / "reference" / "metrics.md").read_text(),
    re.MULTILINE,
)
"""The documented name and help text of each metric."""


@pytest.mark.asyncio
async def test_a_deleted_pipeline_leaves_no_series(tmp_path: Path) -> None:
    """A completed pipeline keeps its series until it is deleted."""
    (port,) = free_ports(1)
    environment = {
        "NUMBERS_COUNT": "50",
        "APPEND_OUTPUT": str(tmp_path / "written"),
        "HEARTBEAT_INTERVAL_SECS": "1",
    }
    async with deployed(tmp_path, routers=1, environment=environment) as running:

        def read() -> str:
            with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=10) as page:
                return str(page.read().decode())

        async def series() -> list[str]:
            lines = (await asyncio.to_thread(read)).splitlines()
            return [line for line in lines if 'pipeline="default/numbers"' in line]

        running.cluster.add_service(
            "numbers",
            app("numbers_source"),
            {"METRICS_PORT": str(port)},
        )
        running.cluster.add_service("append", app("append_sink"))
        running.cluster.start()
        await running.wait_for_services(2)
        await running.apply_documents(PIPELINE)
        await running.wait_for_phase("numbers", "Completed")
        counted = (
            'conveyor_stage_records_read_total{pipeline="default/numbers",stage="numbers"} 100.0'
        )
        assert counted in await series()
        shown = re.findall(r"^# HELP (conveyor_\w+) (.+)$", await asyncio.to_thread(read), re.M)
        assert sorted(shown) == sorted(SIDECAR_METRICS)
        await running.admin.delete("Pipeline", "numbers")

        async def ended() -> bool:
            return not await series()

        await wait_until(ended, "the end of the series", timeout_seconds=30)
