"""Records keep flowing while processes are scaled, restarted, changed or unavailable.

The source numbers its records, and the sink deduplicates by record ID. At the end, its table must
hold each number below the committed positions exactly once.
"""

from __future__ import annotations

import sqlite3
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import Deployment, deployed

from conveyor_cli.processes import wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.long]

STAGES = {
    "endless": "endless_source",
    "label": "label_transform",
    "table": "table_sink",
}
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: flow}
spec:
  delivery: effectively-once
  stages:
    - {id: endless, source: endless}
    - {id: label, transform: label}
    - {id: table, sink: table}
"""


class Flow:
    """A running pipeline and what its sink holds."""

    def __init__(self, running: Deployment, directory: Path) -> None:
        self.running = running
        self.cluster = running.cluster
        self._enough = directory / "enough"
        self._table = sqlite3.connect(directory / "table.db", timeout=30)
        with self._table:
            self._table.execute("PRAGMA journal_mode=WAL")
            self._table.execute("CREATE TABLE written (lineage BLOB PRIMARY KEY, part, number)")

    def add(self, number: int, *stages: str) -> None:
        """Start another service of some stages, or of all, each with its sidecar."""
        for name in stages or STAGES:
            self.cluster.add_service(f"{name}-{number}", app(STAGES[name]))
        self.cluster.start()

    @property
    def rows(self) -> int:
        """Rows in the sink's table."""
        return int(self._table.execute("SELECT count(*) FROM written").fetchone()[0])

    async def goes_on(self, records: int = 500) -> None:
        """Wait until more records have arrived."""
        wanted = self.rows + records
        await wait_until(
            lambda: self.rows >= wanted,
            f"{wanted} rows",
            timeout_seconds=60,
            needs=[each for each in self.cluster.processes.values() if each.running],
        )

    async def positions(self) -> dict[str, int]:
        """Committed offsets by partition."""
        found = await self.running.checkpoints.get_positions("default/flow")
        return {each.partition: each.ordinal for each in found}

    async def version(self) -> int:
        """Version of the pipeline."""
        return int((await self.running.admin.pipeline_status("flow")).version)

    async def ends_well(self) -> None:
        """End the source; every record must be there, and none twice."""
        self._enough.touch()
        await self.running.wait_for_phase("flow", "Completed", timeout_seconds=90)
        found = self._table.execute("SELECT part, number FROM written").fetchall()
        ends = await self.positions()
        wanted = {(part, n) for part, end in ends.items() for n in range(end) if n % 10 != 9}
        assert len(ends) == 2
        assert set(found) == wanted
        assert len(found) == len(wanted)


@asynccontextmanager
async def flowing(directory: Path, routers: int) -> AsyncIterator[Flow]:
    """Run a pipeline with one instance of each stage, and yield once records flow."""
    environment = {
        "ENDLESS_ENOUGH": str(directory / "enough"),
        "TABLE_OUTPUT": str(directory / "table.db"),
        "HEARTBEAT_INTERVAL_SECS": "1",
    }
    async with deployed(directory, routers=routers, environment=environment) as running:
        flow = Flow(running, directory)
        flow.add(1)
        await running.wait_for_services(3)
        await running.apply(PIPELINE)
        await flow.goes_on()
        yield flow


async def test_every_stage_is_scaled_and_restarted_in_full_flow(tmp_path: Path) -> None:
    """No record is lost when each stage gets a second instance and the first one restarts."""
    async with flowing(tmp_path, routers=1) as flow:
        flow.add(2)
        await flow.running.wait_for_services(6)
        await flow.goes_on()
        for name in STAGES:
            sidecar = flow.cluster.processes[f"{name}-1-sidecar"]
            sidecar.terminate()
            await wait_until(lambda it=sidecar: not it.running, f"the end of {sidecar.name}")
            assert sidecar.exit_code == 0
            assert "drained: no records are in flight" in sidecar.log.read_text()
            await flow.goes_on(100)
            sidecar.start()
        await flow.running.wait_for_services(6)
        await flow.goes_on()
        await flow.ends_well()


async def test_a_pipeline_is_changed_and_a_sidecar_drained_in_full_flow(tmp_path: Path) -> None:
    """Records keep flowing through a rejected change, an accepted change and a drain."""
    async with flowing(tmp_path, routers=1) as flow:
        flow.add(2, "endless")
        version = await flow.version()
        refused = PIPELINE.replace("effectively-once", "exactly-once")
        assert "exactly-once" in await flow.running.apply(refused, expect=1)
        assert await flow.version() == version
        await flow.goes_on(100)
        changed = PIPELINE.replace("transform: label", "transform: label, retry: {attempts: 9}")
        await flow.running.apply(changed)
        assert await flow.version() == version + 1
        await flow.goes_on()
        await flow.running.wait_for_services(4)
        told = await flow.running.conveyor("drain", "endless-1-sidecar")
        assert "sidecar endless-1-sidecar is drained" in told
        await flow.goes_on()
        await flow.ends_well()


@pytest.mark.timeout(300)  # `--outage-seconds 90` has to fit in, too
async def test_records_flow_without_any_router(tmp_path: Path, outage_seconds: float) -> None:
    """Records flow during a total router outage, and positions catch up afterwards."""
    async with flowing(tmp_path, routers=3) as flow:
        before = await flow.positions()
        for router in flow.running.routers:
            router.kill()
        end = time.monotonic() + outage_seconds
        while time.monotonic() < end:
            await flow.goes_on()
        offsets = flow.rows
        flow.cluster.start()
        await flow.running.leader()

        async def caught_up() -> bool:
            return sum((await flow.positions()).values()) >= offsets

        await wait_until(caught_up, "the commit of what was written", timeout_seconds=60)
        assert offsets > sum(before.values())
        await flow.ends_well()
