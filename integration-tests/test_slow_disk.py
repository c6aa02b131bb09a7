"""The cluster keeps working while one router's disk takes a second per flush."""

from __future__ import annotations

from pathlib import Path

import pytest
from harness import slow_disk
from harness.apps import app
from harness.deployment import deployed
from harness.slow_disk import SlowDisk
from harness.steady_flow import PIPELINE, SteadyFlow


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_slow_disk_of_the_leader_is_named_and_costs_no_record(tmp_path: Path) -> None:
    """`doctor` reports the leader's slow disk, and the other two routers form a quorum."""
    library = slow_disk.build(tmp_path)
    if isinstance(library, str):
        pytest.skip(library)
    flow = SteadyFlow(tmp_path)
    disks = [SlowDisk(library, tmp_path / f"delay-{number}") for number in (1, 2, 3)]
    environment = {"HEARTBEAT_INTERVAL_SECS": "1", "CONVEYOR_DISCOVERY__INTERVAL_MS": "500"}
    async with deployed(
        tmp_path,
        environment=environment | flow.environment,
        router_environment=[disk.environment for disk in disks],
    ) as running:
        running.cluster.add_service("endless", app("endless_source"))
        running.cluster.add_service("append", app("append_sink"))
        running.cluster.start()
        await running.wait_for_services(2)
        await running.apply_documents(PIPELINE)
        await flow.goes_on()

        slow = await running.leader()
        disk = disks[int(slow.name[-1]) - 1]
        disk.delay(1.0)
        await running.tells("its disk is slow: a durable write takes 1.", "doctor")
        await flow.goes_on()
        disk.delay(0)
        await running.tells("no findings", "doctor")
        await flow.ends_well(lambda: running.is_completed("steady"))
