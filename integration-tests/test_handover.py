"""Source partitions move between live readers without duplicating records.

The source has no stable offsets and the sink is not idempotent, so nothing could deduplicate a
record that is read again.
"""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import Deployment, deployed

from conveyor_cli.processes import wait_until
from conveyor_sdk.positions.position import OpaquePositions

pytestmark = [pytest.mark.asyncio, pytest.mark.long]

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: moving}
spec: {source: opaque, sink: append}
"""


async def last_offsets(running: Deployment) -> dict[str, int]:
    """Return the committed position of each partition: the offset of its last record."""
    found = await running.checkpoints.get_positions("default/moving")
    return {each.partition: OpaquePositions().decode(each.position) for each in found}


async def test_nothing_comes_twice_when_a_source_is_scaled_in_full_flow(tmp_path: Path) -> None:
    """No record is duplicated when a second reader joins and the first one restarts."""
    output, enough = tmp_path / "written", tmp_path / "enough"
    environment = {
        "OPAQUE_ENOUGH": str(enough),
        "APPEND_OUTPUT": str(output),
        "HEARTBEAT_INTERVAL_SECS": "1",
    }

    def written() -> list[str]:
        return output.read_text().splitlines() if output.exists() else []

    async with deployed(tmp_path, routers=1, environment=environment) as running:
        source = app("opaque_source")
        terms: dict[str, int] = {}

        async def moved(count: int) -> None:
            """Wait until new owners have committed positions for `count` partitions."""

            async def seen() -> bool:
                rows = await running.checkpoints.get_positions("default/moving")
                now = {row.partition: row.term for row in rows}
                if sum(now[name] > terms.get(name, 0) for name in now) < count:
                    return False
                terms.update(now)
                return True

            await wait_until(seen, f"{count} partitions to move", timeout_seconds=60)

        running.cluster.add_service("first", source)
        running.cluster.add_service("sink", app("append_sink"))
        running.cluster.start()
        await running.wait_for_services(2)
        await running.apply_documents(PIPELINE)
        await moved(4)
        running.cluster.add_service("second", source)
        running.cluster.start()
        await moved(2)
        first = running.cluster.processes["first-sidecar"]
        first.terminate()
        await moved(2)
        await wait_until(lambda: not first.running, "the end of the first reader")
        first.start()
        await moved(2)
        enough.touch()
        await running.wait_for_phase("moving", "Completed", timeout_seconds=90)
        ends = await last_offsets(running)
    wanted = {f"{name} {offset}" for name, end in ends.items() for offset in range(end + 1)}
    found = Counter(written())
    assert len(ends) == 4
    assert found.keys() == wanted
    assert {line: times for line, times in found.items() if times > 1} == {}
