"""The last windows of a bounded source are emitted exactly once, despite process kills."""

from __future__ import annotations

import sqlite3
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import wait_until

pytestmark = pytest.mark.asyncio

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: calendar}
spec:
  delivery: exactly-once
  stages:
    - {id: calendar, source: calendar, watermark: {maxOutOfOrderness: DISORDER}}
    - {id: per-hour, transform: per-hour}
    - {id: per-day, transform: per-day}
    - {id: totals, sink: totals}
  edges:
    - {from: calendar, to: per-hour}
    - {from: per-hour, to: per-day}
    - {from: per-hour, to: totals}
    - {from: per-day, to: totals}
"""
SERVICES = "calendar", "per-hour", "per-day", "totals"
VICTIMS = (
    ("per-hour",),
    ("per-hour-sidecar", "router-1"),
    ("per-hour", "per-hour-sidecar", "per-day", "totals-sidecar"),
)
"""Groups of processes, each killed at once while windows are being emitted."""
BEGIN = datetime(2020, 1, 1, tzinfo=UTC)


@pytest.mark.long
@pytest.mark.parametrize(("disorder", "days"), [("7d", 7), ("5s", 100)])
async def test_every_window_of_a_bounded_source_is_there_once(
    tmp_path: Path, disorder: str, days: int
) -> None:
    """Each hourly window, and each daily window derived from those, is written once.

    With seven days of allowed disorder, no window closes before the source has finished.
    """
    path = tmp_path / "totals.sqlite"
    table = sqlite3.connect(path, timeout=30)
    with table:
        table.execute("CREATE TABLE totals (size, start, records)")
    environment = {
        "CALENDAR_DAYS": str(days),
        "CALENDAR_STATE": str(tmp_path / "state.sqlite"),
        "CALENDAR_OUTPUT": str(path),
        "HEARTBEAT_INTERVAL_SECS": "1",
    }

    def written() -> int:
        return table.execute("SELECT count(*) FROM totals").fetchone()[0]

    async with deployed(tmp_path, routers=1, environment=environment) as running:
        processes = running.cluster.processes
        for name in SERVICES:
            running.cluster.add_service(name, app("calendar_services", name.replace("-", "_")))
        running.cluster.start()
        await running.wait_for_services(len(SERVICES))
        await running.apply(PIPELINE.replace("DISORDER", disorder))
        for names in VICTIMS:
            due = written() + 25
            await wait_until(lambda due=due: written() >= due, f"{due} windows", timeout_seconds=60)
            assert not await running.is_completed("calendar")
            for name in names:
                processes[name].kill()
            for name in names:
                processes[name].start()
        await running.wait_for_phase("calendar", "Completed", timeout_seconds=90)
        saved = str(tmp_path / "end.checkpoint")
        await running.conveyor("checkpoint", "trigger", "calendar", "--to", saved)
        await running.conveyor("checkpoint", "restore", saved)  # No window is left to emit.
        await running.wait_for_phase("calendar", "Completed", timeout_seconds=60)

    def windows(size: str, length: timedelta, records: int) -> list[tuple[str, str, int]]:
        starts = (BEGIN + number * length for number in range(timedelta(days=days) // length))
        return [(size, start.isoformat(), records) for start in starts]

    found = table.execute("SELECT * FROM totals ORDER BY size, start").fetchall()
    assert found == windows("1d", timedelta(days=1), 144) + windows("1h", timedelta(hours=1), 6)
