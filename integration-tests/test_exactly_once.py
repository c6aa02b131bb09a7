"""With `delivery: exactly-once`, a summing sink has correct totals across process kills.

Its table has no key to deduplicate on, so a duplicate write, or a row committed without its
deduplication record, changes the sum. An upstream transform numbers the records with its state, and
each number must occur once.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Sequence
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import Deployment, deployed

from conveyor_cli.processes import wait_until

pytestmark = pytest.mark.asyncio

STAGES = {
    "endless": "endless_source",
    "label": "label_transform",
    "count": "count_transform",
    "sums": "sum_sink",
}
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: sums}
spec: {delivery: exactly-once, source: endless, steps: [label, count], sink: sums}
"""
AT_LEAST_ONCE = PIPELINE.replace("exactly-once", "at-least-once")
WITHOUT_LABEL = PIPELINE.replace("label, ", "")
RECORDS_BETWEEN = 300
VICTIMS = (
    ("endless-sidecar", "label"),
    ("count", "sums", "router-1"),
    ("sums", "sums-sidecar", "count-sidecar"),
)
"""Groups of processes. Each group is killed at once, in this order."""


def wanted(end: int, filtered: int) -> list[int]:
    """Return the expected count, offset sum and number sum of the records below `end`.

    Every tenth offset below `filtered` is filtered out.
    """
    offsets = [offset for offset in range(end) if offset >= filtered or offset % 10 != 9]
    return [len(offsets), sum(offsets), sum(range(len(offsets) + 1))]


class Sums:
    """The sink's table, and the files that stop the source."""

    def __init__(self, folder: Path) -> None:
        self._enough, path = folder / "enough", folder / "sums.sqlite"
        self._table = sqlite3.connect(path, timeout=30)
        with self._table:
            self._table.execute("CREATE TABLE sums (part PRIMARY KEY, records, total, numbers)")
        self.environment = {
            "ENDLESS_ENOUGH": str(self._enough),
            "SUM_OUTPUT": str(path),
            "COUNT_STATE": str(folder / "counts.sqlite"),
            "HEARTBEAT_INTERVAL_SECS": "1",
        }

    def found(self) -> dict[str, list[int]]:
        """Return the actual values for `wanted`, by partition."""
        return {part: row for part, *row in self._table.execute("SELECT * FROM sums")}

    def _records(self) -> int:
        return sum(records for records, *_ in self.found().values())

    async def goes_on(self) -> None:
        """Wait for more records."""
        due = self._records() + RECORDS_BETWEEN
        await wait_until(lambda: self._records() >= due, f"{due} records", timeout_seconds=60)

    async def end(self, running: Deployment) -> dict[str, int]:
        """Complete the pipeline, and return each partition's end offset."""
        self._enough.touch()
        await running.wait_for_phase("sums", "Completed", timeout_seconds=90)
        return {part: int(self._enough.with_name(f"enough-{part}").read_text()) for part in "ab"}


async def start(running: Deployment) -> None:
    """Start all services."""
    for name, script in STAGES.items():
        running.cluster.add_service(name, app(script))
    running.cluster.start()
    await running.wait_for_services(len(STAGES))


def restart(running: Deployment, names: Sequence[str]) -> None:
    """Kill processes at once, and restart them."""
    for name in names:
        running.cluster.processes[name].kill()
    for name in names:
        running.cluster.processes[name].start()


async def test_sums_are_right_whoever_is_killed(tmp_path: Path) -> None:
    """Sums stay exact across kills, and stages can change only while the pipeline is drained."""
    sums = Sums(tmp_path)
    async with deployed(tmp_path, routers=1, environment=sums.environment) as running:
        await start(running)
        await running.apply(AT_LEAST_ONCE)
        await sums.goes_on()
        await running.apply(PIPELINE)
        for names in VICTIMS:
            restart(running, names)
            await sums.goes_on()

        tapped = await running.conveyor("tap", "sums/count", "--limit", "5", "-o", "json")
        seen = [json.loads(line) for line in tapped.splitlines() if line.startswith("{")]
        assert [one["stage"] for one in seen] == ["count"] * 5
        assert all(one["value"]["label"] == "seen" for one in seen)

        refused = await running.apply(WITHOUT_LABEL, expect=1)
        assert "stages and edges can change only while no record is in flight" in refused
        await running.conveyor("pause", "sums")
        await running.wait_for_phase("sums", "Stopped", timeout_seconds=60)
        positions = await running.checkpoints.get_positions("default/sums")
        filtered = {each.partition: each.ordinal for each in positions}
        await running.apply(WITHOUT_LABEL)
        await sums.goes_on()
        ends = await sums.end(running)
    assert sums.found() == {part: wanted(end, filtered[part]) for part, end in ends.items()}


@pytest.mark.long
async def test_a_running_pipeline_changes_to_exactly_once_and_back(tmp_path: Path) -> None:
    """The guarantee changes without a pause, and kills right after each change keep sums exact."""
    sums = Sums(tmp_path)
    async with deployed(tmp_path, routers=1, environment=sums.environment) as running:
        await start(running)
        await running.apply(AT_LEAST_ONCE)
        await sums.goes_on()
        for delivery, names in zip(
            ["exactly-once", "at-least-once"] * 2, [(), *VICTIMS], strict=True
        ):
            assert await running.apply_documents(PIPELINE.replace("exactly-once", delivery))
            restart(running, names)
            await sums.goes_on()
            shown = await running.conveyor("get", "pipeline", "sums", "-o", "yaml")
            assert f"delivery: {delivery}" in shown
        ends = await sums.end(running)
    assert sums.found() == {part: wanted(end, end) for part, end in ends.items()}
