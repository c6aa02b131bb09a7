"""A stateful pipeline whose output shows any record that was lost or counted twice."""

from __future__ import annotations

import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from conveyor_cli.processes import wait_until
from harness.apps import app
from harness.deployment import Deployment, deployed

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
RECORDS_BETWEEN = 100


@asynccontextmanager
async def counting(
    folder: Path, routers: int = 1, **variables: str
) -> AsyncIterator[tuple[Deployment, sqlite3.Connection]]:
    """Routers and the services of `PIPELINE`, and the table that they write."""
    table = sqlite3.connect(folder / "sums.sqlite", timeout=30)
    with table:
        table.execute("CREATE TABLE sums (part PRIMARY KEY, records, total, numbers)")
    environment = {
        "ENDLESS_ENOUGH": str(folder / "enough"),
        "SUM_OUTPUT": str(folder / "sums.sqlite"),
        "COUNT_STATE": str(folder / "counts.sqlite"),
        "TALLY_STATE": str(folder / "tally.sqlite"),
        "COUNT_OTHERS": "250",
        "HEARTBEAT_INTERVAL_SECS": "1",
    }
    async with deployed(folder, routers, environment | variables) as running:
        for name, script in STAGES.items():
            running.cluster.add_service(name, app(script))
        running.cluster.start()
        await running.wait_for_services(len(STAGES))
        yield running, table


async def more_records(table: sqlite3.Connection) -> None:
    """Wait until the sink has written more records."""

    def written() -> int:
        return sum(row[0] for row in table.execute("SELECT records FROM sums"))

    due = written() + RECORDS_BETWEEN
    await wait_until(lambda: written() >= due, f"{due} records", timeout_seconds=60)


async def to_the_end(running: Deployment, folder: Path) -> dict[str, int]:
    """Stop the source, and return each partition's record count."""
    (folder / "enough").touch()
    await running.wait_for_phase("sums", "Completed", timeout_seconds=90)
    return {part: int((folder / f"enough-{part}").read_text()) for part in "ab"}


def assert_once(table: sqlite3.Connection, starts: dict[str, int], ends: dict[str, int]) -> None:
    """The sink has each record between these offsets once, with its own number."""
    for part, end in ends.items():
        offsets = range(starts.get(part, 0), end)
        found = table.execute("SELECT records, total, numbers FROM sums WHERE part = ?", (part,))
        assert found.fetchall() == [(len(offsets), sum(offsets), sum(offsets) + len(offsets))]


def offsets_of(described: dict[str, Any]) -> dict[str, int]:
    """Return each partition's offset in a checkpoint."""
    return {one["partition"]: one["ordinal"] for one in described["positions"]}
