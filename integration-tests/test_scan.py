"""`conveyor scan` returns complete tables, or an error that names the missing nodes."""

from __future__ import annotations

import asyncio
import csv
import io
import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from harness.apps import app
from harness.deployment import Deployment, deployed

from conveyor_cli.main import cli
from conveyor_cli.processes import wait_until

pytestmark = pytest.mark.asyncio

COUNT, REFUSED = 60, {5, 31, 47}
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: parcels}
spec:
  stages:
    - {id: parcels, source: parcels}
    - {id: shelf, sink: shelf, batch: {records: 8}}
"""


async def scan(running: Deployment, *arguments: str, expect: int = 0) -> str:
    """Run the command in this process, which has imported it; return all that it prints."""
    command = ["scan", *arguments, "--endpoint", running.cluster.endpoints]
    result = await asyncio.to_thread(CliRunner().invoke, cli, command)
    assert result.exit_code == expect, result.output
    return result.output


async def rows(running: Deployment, *arguments: str) -> list[dict[str, Any]]:
    found = json.loads(await scan(running, *arguments, "-o", "json"))
    assert not found["missing"]
    return list(found["rows"])


@pytest.mark.timeout(60)
async def test_all_that_a_cluster_holds_can_be_read_as_tables(tmp_path: Path) -> None:
    environment = {
        "SHELF_OUTPUT": str(tmp_path / "shelf.txt"),
        "FIXED": str(tmp_path / "fixed"),
        "HEARTBEAT_INTERVAL_SECS": "1",
        "CONVEYOR_DISCOVERY__INTERVAL_MS": "500",
    }

    async def completed() -> bool:
        return await running.phase("parcels") == "Completed"

    async with deployed(tmp_path, routers=1, environment=environment) as running:
        for name in ("parcels", "shelf"):
            running.cluster.add_service(name, app("mortal_services"), {"SERVICE": name})
        running.cluster.start()
        await running.wait_for_services(2)
        await running.apply_documents(PIPELINE)
        await wait_until(completed, "everything to end", timeout_seconds=40)

        letters = await rows(running, "dead_letters")
        assert {int(letter["payload"]) for letter in letters} == REFUSED
        one = await rows(running, "dead_letters", "--where", "reason LIKE '%parcel 31%'")
        assert [letter["headers"] for letter in one] == ['{"size": "large"}']
        assert len(await rows(running, "dead_letters", "--limit", "2")) == 2

        (edge,) = await rows(running, "ledgers", "--where", "edge = 'parcels->shelf'")
        assert edge["sent"] == edge["confirmed"] == COUNT
        (position,) = await rows(running, "positions", "--columns", "finished,position")
        assert position == {"finished": True, "position": str(COUNT)}
        assert isinstance(await rows(running, "watermarks"), list)

        table = await running.conveyor("scan", "dead_letters", "--where", "attempts >= 1")
        assert table.startswith("LETTER")
        assert "no shelf for parcel 47" in table
        text = await scan(running, "dead_letters", "--columns", "payload", "-o", "csv")
        assert {int(row["payload"]) for row in csv.DictReader(io.StringIO(text))} == REFUSED
        count = "SELECT cause, count(*) AS letters FROM dead_letters GROUP BY cause"
        assert await rows(running, "dead_letters", "--sql", count) == [
            {"cause": "reject", "letters": len(REFUSED)}
        ]

        await _one_away(running)


async def _one_away(running: Deployment) -> None:
    """Check scans after a sidecar has been killed."""
    away = running.cluster.processes["parcels-sidecar"]
    away.kill()
    refused = await scan(running, "ledgers", expect=4)
    assert "1 of 2 nodes cannot be read: cannot connect to sidecar " in refused
    assert "--partial" in refused
    partial = await scan(running, "dead_letters", "--partial", "--columns", "payload")
    assert "47" in partial
    assert "the result is incomplete: cannot connect to sidecar " in partial
