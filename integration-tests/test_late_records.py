"""Records that arrive after their window has closed are routed to a separate edge."""

from __future__ import annotations

import sqlite3
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.long]

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: clicks}
spec:
  delivery: exactly-once
  stages:
    - {id: clicks, source: clicks}
    - {id: per-minute, transform: per-minute}
    - {id: counts, sink: table}
    - {id: late, sink: table}
  edges:
    - {from: clicks, to: per-minute}
    - {from: per-minute, to: counts}
    - {from: per-minute, to: late}
"""


async def test_a_late_record_goes_to_its_own_stage_and_into_no_window(tmp_path: Path) -> None:
    """Late records are detected even after a crash, when only the state knows the closed
    windows.
    """
    table = sqlite3.connect(tmp_path / "output.sqlite", timeout=30)
    with table:
        table.execute("CREATE TABLE output (stage, value)")

    def click(*seconds: int) -> None:
        with (tmp_path / "clicks").open("a") as file:
            file.write("".join(f"{second}\n" for second in seconds))

    def written(stage: str) -> list[int]:
        rows = table.execute("SELECT value FROM output WHERE stage = ? ORDER BY value", [stage])
        return [value for (value,) in rows]

    async def close(minutes: int, by: int) -> None:
        def has_closed() -> bool:
            click(by)  # windows close with a later record
            return len(written("counts")) >= minutes

        await wait_until(has_closed, f"{minutes} minutes", timeout_seconds=90)

    click(10, 50, 20, 70, 80)
    environment = {"LATE_FOLDER": str(tmp_path), "HEARTBEAT_INTERVAL_SECS": "1"}
    async with deployed(tmp_path, routers=1, environment=environment) as running:
        running.cluster.add_service("all", app("late_services"))
        running.cluster.start()
        await running.wait_for_services(3)
        await running.apply(PIPELINE)
        await close(1, by=121)
        click(30, 90)  # The second click is behind the watermark too, but its window is still open.
        await wait_until(lambda: written("late"), "a late click")
        for name in ("all", "all-sidecar"):
            running.cluster.processes[name].kill()
        click(59, 100, 110)
        for name in ("all", "all-sidecar"):
            running.cluster.processes[name].start()
        await wait_until(lambda: len(written("late")) >= 2, "another", timeout_seconds=90)
        await close(2, by=130)
        assert written("late") == [30, 59]
        assert written("counts") == [3, 5]

        # A seek resets event time, so the first record is not late, whichever windows have closed.
        await running.conveyor("pause", "clicks")
        await running.wait_for_phase("clicks", "Stopped")
        (tmp_path / "clicks").write_text("15\n")
        await running.conveyor("seek", "clicks", "--to", "start")
        await running.conveyor("resume", "clicks")
        await close(3, by=70)
    assert written("late") == [30, 59]
    assert written("counts") == [1, 3, 5]
