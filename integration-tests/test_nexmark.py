"""A Nexmark query counts each event once in its windows, despite process kills."""

from __future__ import annotations

import importlib
import json
import sqlite3
import sys
from pathlib import Path

import pytest
from harness.deployment import deployed

from conveyor_cli.processes import wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.long]

EXAMPLE = Path(__file__).parents[1] / "examples" / "nexmark"
EVENTS = 6_000
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: hot-items}
spec: {delivery: exactly-once, source: nexmark, steps: [hot-items], sink: results}
"""
SERVICES = {"nexmark": "events.py", "hot-items": "queries.py", "results": "results.py"}
VICTIMS = (
    ("hot-items",),
    ("hot-items-sidecar", "router-1"),
    ("hot-items", "hot-items-sidecar", "results"),
)
"""Groups of processes. Each group is killed at once, in this order."""
ANSWERS_BETWEEN = 20


async def test_windows_count_each_event_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The results match a plain Python computation, including the last window."""
    results = tmp_path / "results.sqlite"
    environment = {
        "NEXMARK_EVENTS": str(EVENTS),
        "NEXMARK_RATE": "400",
        "NEXMARK_STATE": str(tmp_path / "state.sqlite"),
        "NEXMARK_RESULTS": str(results),
        "HEARTBEAT_INTERVAL_SECS": "1",
    }
    table = sqlite3.connect(results, timeout=30)

    def answers() -> list[dict[str, object]]:
        try:
            return [json.loads(text) for (text,) in table.execute("SELECT answer FROM results")]
        except sqlite3.OperationalError:  # there is no table yet
            return []

    async with deployed(tmp_path, routers=1, environment=environment) as running:
        processes = running.cluster.processes
        for name, script in SERVICES.items():
            running.cluster.add_service(name, [sys.executable, str(EXAMPLE / script)])
        running.cluster.start()
        await running.wait_for_services(len(SERVICES))
        await running.apply(PIPELINE)
        for names in VICTIMS:
            due = len(answers()) + ANSWERS_BETWEEN
            await wait_until(lambda due=due: len(answers()) >= due, f"{due} answers")
            assert not await running.is_completed("hot-items")
            for name in names:
                processes[name].kill()
            for name in names:
                processes[name].start()
        await running.wait_for_phase("hot-items", "Completed", timeout_seconds=90)

    monkeypatch.setenv("NEXMARK_EVENTS", str(EVENTS))
    monkeypatch.syspath_prepend(EXAMPLE)
    events, verify = map(importlib.import_module, ("events", "verify"))
    assert verify.compare("hot_items", answers(), events.everything()) == ([], [])
