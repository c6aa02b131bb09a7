"""The totals of `conveyor status` across sidecar restarts."""

from __future__ import annotations

from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import Deployment, deployed

from conveyor_cli.processes import wait_until

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: numbers}
spec: {source: numbers, sink: append}
"""


async def counted(running: Deployment) -> tuple[list[int], bool]:
    """Return each stage's input count, and whether the counts are complete."""
    status = await running.admin.pipeline_status("numbers")
    return [stage.total.records_in for stage in status.stages], status.counters_complete


@pytest.mark.asyncio
@pytest.mark.long
async def test_totals_are_complete_or_say_since_when(tmp_path: Path) -> None:
    """A restart loses no counts, and after a kill the status says since when they are complete."""
    environment = {
        "NUMBERS_COUNT": "500",
        "APPEND_OUTPUT": str(tmp_path / "written"),
    }
    async with deployed(tmp_path, routers=1, environment=environment) as running:
        cluster = running.cluster
        sidecars = [
            cluster.add_service("numbers", app("numbers_source"))[1],
            cluster.add_service("append", app("append_sink"))[1],
        ]
        cluster.start()
        await running.wait_for_services(2)
        await running.apply_documents(PIPELINE)
        await running.wait_for_phase("numbers", "Completed")

        async def registrations() -> dict[str, str]:
            listed = await running.admin.list("Sidecar")
            return {one.sidecar.sidecar_id: one.sidecar.boot_id for one in listed.resources}

        async def back(before: dict[str, str]) -> None:
            async def registered() -> bool:
                present = await registrations()
                return len(present) == 2 and not set(present.values()) & set(before.values())

            await wait_until(registered, "new starts of both sidecars", timeout_seconds=60)

        before = await registrations()
        for sidecar in sidecars:
            sidecar.terminate()
            sidecar.join(30)
            sidecar.start()
        await back(before)

        async def all_counted() -> bool:
            return await counted(running) == ([1000, 1000], True)

        await wait_until(all_counted, "the counts of both starts", timeout_seconds=30)
        assert "counts complete" not in await running.conveyor("status", "numbers")

        await running.admin.seek("numbers")

        async def read_again() -> bool:
            return await counted(running) == ([2000, 2000], True)

        await wait_until(read_again, "all records once more", timeout_seconds=60)
        before = await registrations()
        for sidecar in sidecars:
            sidecar.kill()
            sidecar.start()
        await back(before)

        async def told() -> bool:
            return not (await counted(running))[1]

        await wait_until(told, "the gap", timeout_seconds=60)
        assert "counts complete since " in await running.conveyor("status", "numbers")
