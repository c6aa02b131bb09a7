"""A replay repeats a source's tables, although its generator cuts them elsewhere."""

from __future__ import annotations

import contextlib
import sqlite3
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import wait_until

pytestmark = pytest.mark.asyncio

ROWS = 5_000
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: recut}
spec:
  stages:
    - {id: numbers, source: numbers}
    - {id: sums, transform: sums}
    - {id: store, sink: store}
    - {id: gate, sink: gate}
  edges:
    - {from: numbers, to: sums, order: %s}
    - {from: sums, to: store}
    - {from: numbers, to: gate}
"""


@pytest.mark.long
@pytest.mark.parametrize("order", ["none", "key"])
async def test_sums_of_tables_are_written_once_after_every_process_is_killed(
    tmp_path: Path, order: str
) -> None:
    """No position is committed before the crash, so only the cut plan can prevent duplicates."""

    def query(sql: str) -> tuple[int, ...]:
        with contextlib.closing(sqlite3.connect(tmp_path / "output.sqlite", timeout=30)) as db:
            return tuple(db.execute(sql).fetchone() or ())

    def written() -> tuple[int, ...]:
        return query("SELECT total(numbers), total(total), max(numbers) FROM sums")

    query("CREATE TABLE sums (numbers INTEGER, total INTEGER)")
    environment = {"RECUT_DIRECTORY": str(tmp_path), "RECUT_ROWS": str(ROWS)}
    async with deployed(tmp_path, routers=1, environment=environment) as running:
        running.cluster.add_service("recut", app("recut_tables"))
        running.cluster.start()
        await running.wait_for_services(4)
        assert await running.apply_documents(PIPELINE % order)
        await wait_until(lambda: written()[0] >= 1_000, "the first sums", timeout_seconds=60)
        for process in running.cluster.processes.values():
            process.kill()
        (tmp_path / "opened").touch()
        for process in running.cluster.processes.values():
            process.start()
        await running.leader()
        await running.wait_for_phase("recut", "Completed")
    count, total, largest = written()
    assert (count, total) == (ROWS, sum(range(ROWS)))
    assert largest > 1
