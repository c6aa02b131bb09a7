"""Processes are frozen with SIGSTOP for longer than their lease, and then resumed.

Other instances take over, operators see which process is frozen, and it rejoins automatically.
"""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import Deployment, deployed
from harness.steady_flow import PIPELINE, SteadyFlow

from conveyor_cli.processes import LocalProcess

pytestmark = [pytest.mark.asyncio, pytest.mark.long, pytest.mark.timeout(300)]

QUICK_LEASES = {
    "CONVEYOR_REGISTRY__SIDECAR_HEARTBEAT_SECS": "1",
    "CONVEYOR_REGISTRY__SIDECAR_LEASE_SECS": "3",
    "CONVEYOR_REGISTRY__SERVICE_HEARTBEAT_SECS": "1",
    "CONVEYOR_REGISTRY__SERVICE_LEASE_SECS": "3",
}


class Freezer:
    """Freezes a flow's processes, and checks the resulting duplicates."""

    def __init__(self, running: Deployment, flow: SteadyFlow) -> None:
        self._running, self._flow = running, flow
        self._freezes: list[tuple[int, dict[str, int]]] = []

    async def freeze(self, *processes: LocalProcess) -> None:
        """Record the committed positions, and freeze the processes."""
        rows = await self._running.checkpoints.get_positions("default/steady")
        committed = {row.partition: row.ordinal for row in rows}
        self._freezes.append((len(self._flow.written), committed))
        for process in processes:
            process.pause()

    async def thaw(self, *processes: LocalProcess) -> None:
        """Resume the processes, and wait until they have rejoined."""
        for process in processes:
            process.resume()
        await self._running.tells("no findings", "doctor")
        await self._flow.goes_on()

    def check(self, written: Collection[str]) -> None:
        """Check that no record committed before a freeze was redelivered."""
        lines = [line.split() for line in written]
        for since, committed in self._freezes:
            for partition, offset in lines[since:]:
                assert int(offset) >= committed.get(partition, 0), (
                    f"{partition} {offset} came again"
                )


async def test_who_stands_still_is_named_replaced_and_taken_back(tmp_path: Path) -> None:
    """The test freezes a sidecar with the leader, then a sink, then the only source."""
    flow = SteadyFlow(tmp_path)
    environment = {"HEARTBEAT_INTERVAL_SECS": "1", "CONVEYOR_DISCOVERY__INTERVAL_MS": "500"}
    environment["CONVEYOR_DISCOVERY__UNRESPONSIVE_AFTER_MS"] = "5000"
    async with deployed(
        tmp_path, environment=environment | flow.environment, router_environment=QUICK_LEASES
    ) as running:
        cluster = running.cluster
        source, _ = cluster.add_service("endless", app("endless_source"))
        _, sidecar = cluster.add_service("append-1", app("append_sink"))
        sink, _ = cluster.add_service("append-2", app("append_sink"))
        cluster.start()
        await running.wait_for_services(3)
        await running.apply_documents(PIPELINE)
        await flow.goes_on()
        freezer = Freezer(running, flow)

        leader = await running.leader()
        await freezer.freeze(sidecar, leader)
        said = await running.tells("sidecar append-1-sidecar: is unhealthy: not heard of", "doctor")
        assert f"router {leader.name[-1]}: does not respond" in said
        await flow.goes_on()
        await freezer.thaw(sidecar, leader)

        await freezer.freeze(sink)
        await running.tells("service append ", "why", "steady")  # slow at first, then stuck
        await flow.goes_on()
        await freezer.thaw(sink)

        await freezer.freeze(source)
        await running.tells("stage endless has no instance", "why", "steady")
        await freezer.thaw(source)

        await flow.ends_well(lambda: running.is_completed("steady"))
        freezer.check(flow.written)
