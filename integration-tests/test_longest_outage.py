"""A destination must keep prepared transactions for longer than the pipeline's maximum outage."""

from __future__ import annotations

from pathlib import Path

import pytest
from harness.apps import APPS, app
from harness.deployment import deployed
from harness.staged_files import StagedFiles

from conveyor_cli.errors import ExitCode
from conveyor_cli.processes import wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.long]

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: export}
spec: {delivery: exactly-once, source: endless, sink: staged}
"""
DECLARED = """
apiVersion: conveyor/v1
kind: Sink
metadata: {name: staged}
spec: {declares: {transactional: true}}
---"""
TOO_SHORT = "aborts prepared transactions after 15m, but the pipeline must survive an outage of"


async def test_a_time_out_is_checked_at_apply_and_when_the_sink_comes_later(tmp_path: Path) -> None:
    files = StagedFiles(tmp_path / "files")
    environment = {
        "ENDLESS_ENOUGH": str(tmp_path / "enough"),
        "STAGED_OUTPUT": str(tmp_path / "files"),
    }
    async with deployed(tmp_path, routers=1, environment=environment) as running:
        running.cluster.add_service("endless", app("endless_source"))
        running.cluster.start()
        await running.wait_for_services(1)
        await running.apply(DECLARED + PIPELINE)
        running.cluster.add_service("staged", app("staged_sink"), {"PYTHONPATH": str(APPS.parent)})
        running.cluster.start()
        assert "export is pending" in await running.tells(f"{TOO_SHORT} 1h", "why", "export")
        longer = PIPELINE.replace("source:", "maxOutage: 20m, source:")
        assert f"{TOO_SHORT} 20m" in await running.apply(longer, expect=ExitCode.REFUSED)
        assert not files.rows()
        await running.apply(longer.replace("20m", "10m"))
        await wait_until(lambda: bool(files.rows()), "rows", timeout_seconds=60)
