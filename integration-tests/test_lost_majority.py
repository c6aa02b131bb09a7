"""Recover from the permanent loss of two of three routers while records flow."""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed
from harness.steady_flow import PIPELINE, SteadyFlow

from conveyor_cli.processes import wait_until


@pytest.mark.long
@pytest.mark.asyncio
async def test_the_survivor_goes_on_alone_and_no_record_is_lost(tmp_path: Path) -> None:
    """Records keep flowing, and sidecars detect the recovered cluster and restart."""
    flow = SteadyFlow(tmp_path)
    environment = {"HEARTBEAT_INTERVAL_SECS": "1", "CONVEYOR_DISCOVERY__INTERVAL_MS": "500"}
    async with deployed(tmp_path, environment=environment | flow.environment) as running:
        cluster = running.cluster
        sidecars = [
            cluster.add_service(name, app(script))[1]
            for name, script in (("endless", "endless_source"), ("append", "append_sink"))
        ]
        cluster.start()
        await running.wait_for_services(2)
        await running.apply_documents(PIPELINE)
        await flow.goes_on()

        survivor, *gone = running.routers
        for router in gone:
            router.kill()
            shutil.rmtree(tmp_path / router.name)
        await running.tells("records keep flowing, but positions cannot", "why", "steady")
        await flow.goes_on()

        assert await asyncio.to_thread(survivor.stop) == 0
        data = tmp_path / survivor.name
        code, said = await running.said("raft", "recover", "--yes-i-may-lose-data", str(data))
        assert code == 0, said
        survivor.command = [one for one in survivor.command if not one.startswith("--peers")]
        survivor.start()
        for sidecar in sidecars:  # as Kubernetes and systemd do
            await wait_until(lambda it=sidecar: not it.running, "it to end", timeout_seconds=60)
            assert "the routers were rolled back or replaced" in sidecar.tail()
            sidecar.start()
        await flow.goes_on()
        await flow.ends_well(lambda: running.is_completed("steady"))
