"""Dead letters, from the first failure to the redrive."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import LocalProcess, wait_until

pytestmark = pytest.mark.asyncio

COUNT, DEADLY, REFUSED = 60, 23, (5, 31, 47)
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: parcels}
spec:
  stages:
    - {id: parcels, source: parcels}
    - {id: stamp, transform: stamp, retry: {backoff: 50ms, max: 200ms}, batch: {records: 8}}
    - {id: shelf, sink: shelf}
"""


@contextlib.asynccontextmanager
async def started_again(process: LocalProcess) -> AsyncIterator[list[int]]:
    """Restart a process whenever it exits, as a supervisor would; yield its exit codes."""
    codes: list[int] = []

    async def watch() -> None:
        while True:
            if not process.running:
                codes.append(process.exit_code or 0)
                process.start()
            await asyncio.sleep(0.02)

    task = asyncio.create_task(watch())
    try:
        yield codes
    finally:
        task.cancel()


@pytest.mark.timeout(240)
async def test_letters_are_found_shown_and_redriven(tmp_path: Path) -> None:
    """A poison record and three rejected records are listed, and arrive after a redrive."""
    output, fixed = tmp_path / "shelf.txt", tmp_path / "fixed"
    environment = {
        "SHELF_OUTPUT": str(output),
        "FIXED": str(fixed),
        "HEARTBEAT_INTERVAL_SECS": "1",
        "CONVEYOR_DISCOVERY__INTERVAL_MS": "500",
    }

    def written() -> set[int]:
        """Return distinct numbers, because a stage that loses its service may redeliver."""
        return set(map(int, output.read_text().split()))

    async def completed() -> bool:
        return await running.phase("parcels") == "Completed"

    async with deployed(tmp_path, routers=1, environment=environment) as running:
        cluster = running.cluster
        for name in ("parcels", "stamp", "shelf"):
            cluster.add_service(name, app("mortal_services"), {"SERVICE": name})
        cluster.start()
        await running.wait_for_services(3)
        async with started_again(cluster.processes["stamp"]) as deaths:
            await running.apply(PIPELINE)
            await wait_until(completed, "everything to end", timeout_seconds=240)
            assert set(deaths) == {-9}
            assert written() == set(range(COUNT)) - {DEADLY, *REFUSED}

            listed = json.loads(await running.conveyor("dlq", "ls", "parcels", "-o", "json"))
            groups = {group["reason"].partition(":")[0]: group for group in listed["groups"]}
            killer = groups["the service crashed 2 times on this record"]
            assert {group["cause"] for group in groups.values()} == {"reject", "poison"}
            assert (killer["stage"], killer["letters"]) == ("stamp", 1)
            shown = await running.conveyor("dlq", "show", "parcels", killer["group"])
            assert f"payload    2 bytes\n  {DEADLY}\n" in shown
            assert "header     size: large" in shown

            few = await running.conveyor("dlq", "redrive", "parcels", "--dry-run")
            assert few.endswith(" dead letters would be sent\n")
            fixed.touch()
            await running.conveyor("dlq", "redrive", "parcels")
            assert written() == set(range(COUNT))
            assert "no dead letters" in await running.conveyor("dlq", "ls", "parcels")
            await wait_until(completed, "the end of the redrive")
