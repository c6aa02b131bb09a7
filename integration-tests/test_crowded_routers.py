"""Routers with default settings survive leader kills with many sidecars and pipelines.

Run the large form with `CROWD=1000 KILLS=12 pytest integration-tests/test_crowded_routers.py`.
"""

from __future__ import annotations

import asyncio
import os
from collections import Counter
from pathlib import Path

import pytest
from control.pipelines import apply
from control.sidecars import Crowd, Verdicts
from harness.apps import app
from harness.deployment import Deployment, deployed

from conveyor_config import RouterSettings

pytestmark = [pytest.mark.asyncio, pytest.mark.long]

SIDECARS = int(os.environ.get("CROWD", "60"))
KILLS = int(os.environ.get("KILLS", "2"))
BETWEEN_KILLS_S = 10.0 if KILLS > 2 else 2.0
COUNT = 2_000 * KILLS
FLOWING = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: numbers}
spec: {source: numbers, sink: append}
"""


@pytest.mark.timeout(60 + 60 * KILLS)
async def test_leaders_are_killed_and_nobody_is_taken_for_dead(tmp_path: Path) -> None:
    """No sidecar's lease expires and no record is lost while leaders are killed."""
    default = RouterSettings(node_id=1).cluster
    settings = {
        "CONVEYOR_CLUSTER__ELECTION_TIMEOUT_MS": str(default.election_timeout_ms),
        "CONVEYOR_CLUSTER__HEARTBEAT_INTERVAL_MS": str(default.heartbeat_interval_ms),
    }
    output = tmp_path / "written"
    async with deployed(tmp_path, router_environment=settings) as running:
        await flow(running, output)
        await apply(running, SIDECARS)
        crowd = Crowd(running.cluster.router_addresses, sidecars=SIDECARS)
        async with Verdicts(running.admin) as verdicts, crowd:
            registered = await crowd.register()
            assert registered["registered"] == SIDECARS
            for _ in range(KILLS):
                leader = await running.leader()
                leader.kill()
                assert (await crowd.heard(60.0))["unheard"] == 0
                leader.start()
                await asyncio.sleep(BETWEEN_KILLS_S)
            await running.wait_for_phase("numbers", "Completed", timeout_seconds=60 + 15 * KILLS)
            assert verdicts.silent == set()
    written = Counter(output.read_text().splitlines())
    assert written.keys() == {f"{one} {offset}" for one in "ab" for offset in range(COUNT)}


async def flow(running: Deployment, output: Path) -> None:
    """Start a pipeline that runs for as long as the kills take."""
    facts = {"NUMBERS_COUNT": str(COUNT), "NUMBERS_PER_SECOND": "400", "APPEND_OUTPUT": str(output)}
    for name in ("numbers_source", "append_sink"):
        command = app(name)
        running.cluster.add_service(name.partition("_")[0], command, environment=facts)
    running.cluster.start()
    await running.wait_for_services(2)
    await running.apply_documents(FLOWING)
