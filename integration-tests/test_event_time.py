"""The watermark of a running pipeline, as `conveyor status` and `conveyor why` show it."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import wait_until

pytestmark = pytest.mark.asyncio

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: dated}
spec:
  stages:
    - {id: dated, source: dated, watermark: {maxOutOfOrderness: 0s, idleTimeout: 1h}}
    - {id: append, sink: append}
"""


def moment(offset: int) -> datetime:
    """Return the event time of the record at an offset."""
    return datetime(2020, 1, 1, tzinfo=UTC) + timedelta(minutes=offset)


@pytest.mark.long
async def test_every_stage_shows_the_last_event_time_that_all_partitions_have_reached(
    tmp_path: Path,
) -> None:
    """The watermark follows the slower partition, which is named, up to the last record."""
    counts = tmp_path / "counts"
    counts.mkdir()

    def grow(**partitions: int) -> None:
        for name, count in partitions.items():
            (tmp_path / "new").write_text(str(count))
            (tmp_path / "new").replace(counts / name)

    grow(a=0, b=0)
    environment = {
        "DATED_COUNTS": str(counts),
        "APPEND_OUTPUT": str(tmp_path / "written"),
        "HEARTBEAT_INTERVAL_SECS": "1",
    }
    async with deployed(tmp_path, routers=1, environment=environment) as running:
        seen: list[datetime] = []

        async def watermarks() -> dict[str, dict[str, Any]]:
            status = json.loads(await running.conveyor("status", "dated", "-o", "json"))
            (pipeline,) = status["pipelines"]
            return {stage["stage"]: stage["watermark"] or {} for stage in pipeline["stages"]}

        async def reach(offset: int) -> None:
            wanted = moment(offset)

            async def reached() -> bool:
                found = await watermarks()
                times = {stage: found[stage].get("event_time") for stage in ("dated", "append")}
                if times["append"]:
                    seen.append(datetime.fromisoformat(times["append"]))
                return all(
                    time and datetime.fromisoformat(time) == wanted for time in times.values()
                )

            await wait_until(reached, f"watermarks at {wanted}", timeout_seconds=60)

        running.cluster.add_service("dated", app("dated_source"))
        running.cluster.add_service("append", app("append_sink"))
        running.cluster.start()
        await running.wait_for_services(2)
        await running.apply_documents(PIPELINE)
        grow(a=300, b=100)
        await reach(99)
        assert (await watermarks())["dated"]["holder"] == "b"
        assert "partition b of source dated holds" in await running.conveyor("why", "dated")
        grow(b=500)
        await reach(299)
        grow(a=500)
        await reach(499)
    assert seen == sorted(seen)
