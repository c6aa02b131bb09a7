"""An exactly-once stage sends no record to an instance with a different database.

The transform numbers each partition's records, so lost state changes the sums.
"""

from __future__ import annotations

import json
import re
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import Deployment, deployed

from conveyor_cli.processes import wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.long]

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
spec:
  delivery: exactly-once
  stages:
    - {id: endless, source: endless}
    - {id: label, transform: label}
    - {id: count, transform: count}
    - {id: sums, sink: sums}
"""
START = dict.fromkeys("ab", 0)


def labelled(end: int) -> list[int]:
    """Return the offsets below an end that `label` lets through."""
    return [offset for offset in range(end) if offset % 10 != 9]


@dataclass
class Counting:
    """The pipeline while it runs, and the table that it writes."""

    running: Deployment
    folder: Path
    table: sqlite3.Connection

    def sums(self) -> dict[str, list[int]]:
        """Return records, the sum of their offsets and that of their numbers, by partition."""
        return {part: row for part, *row in self.table.execute("SELECT * FROM sums")}

    def records(self) -> int:
        return sum(row[0] for row in self.sums().values())

    async def goes_on(self) -> None:
        due = self.records() + 200
        await wait_until(lambda: self.records() >= due, f"{due} records", timeout_seconds=60)

    async def lose_the_disk(self) -> str:
        """Restart the transform without its database file, and return the output of `why`."""
        process = self.running.cluster.processes["count"]
        process.kill()
        (self.folder / "counts.sqlite").rename(self.folder / "lost.sqlite")
        for journal in self.folder.glob("counts.sqlite-*"):
            journal.rename(self.folder / journal.name.replace("counts", "lost"))
        process.start()
        port = process.environment["PORT"]
        told = await self.running.tells(f"count-sidecar/{port}/count has db-", "why", "sums")
        assert "stage 'count' waits for its database" in told
        with closing(sqlite3.connect(self.folder / "counts.sqlite", timeout=30)) as new:
            assert not new.execute("SELECT * FROM conveyor_written WHERE stage <> ''").fetchall()
        return told

    async def ends(self) -> dict[str, int]:
        """Let the source end; return how many records each partition has had."""
        await self.goes_on()
        (self.folder / "enough").touch()
        await self.running.wait_for_phase("sums", "Completed", timeout_seconds=90)
        return {part: int((self.folder / f"enough-{part}").read_text()) for part in "ab"}

    async def ends_right_from(self, starts: dict[str, int]) -> None:
        """Stop the source, and check that the table has each record from `starts` on once."""
        for part, end in (await self.ends()).items():
            before, every = len(labelled(starts[part])), labelled(end)
            offsets, numbers = every[before:], range(before + 1, len(every) + 1)
            assert self.sums()[part] == [len(offsets), sum(offsets), sum(numbers)]

    def empty_the_table(self) -> None:
        with self.table:
            self.table.execute("DELETE FROM sums")


@asynccontextmanager
async def counting(folder: Path) -> AsyncIterator[Counting]:
    environment = {
        "ENDLESS_ENOUGH": str(folder / "enough"),
        "SUM_OUTPUT": str(folder / "sums.sqlite"),
        "COUNT_STATE": str(folder / "counts.sqlite"),
        "HEARTBEAT_INTERVAL_SECS": "1",
    }
    with closing(sqlite3.connect(folder / "sums.sqlite", timeout=30)) as table:
        with table:
            table.execute("CREATE TABLE sums (part PRIMARY KEY, records, total, numbers)")
        async with deployed(folder, routers=1, environment=environment) as running:
            for name, script in STAGES.items():
                running.cluster.add_service(name, app(script))
            running.cluster.start()
            await running.wait_for_services(len(STAGES))
            await running.apply(PIPELINE)
            found = Counting(running, folder, table)
            await found.goes_on()
            yield found


async def test_a_second_database_is_left_out_and_the_first_may_come_back(tmp_path: Path) -> None:
    """A second database is never used, and the first works again once its file is restored."""
    async with counting(tmp_path) as sums:
        running = sums.running
        elsewhere = {"COUNT_STATE": str(tmp_path / "others.sqlite")}
        running.cluster.add_service("count-2", app(STAGES["count"]), elsewhere)
        running.cluster.start()
        for command in ("status", "why"):
            told = await running.tells("count-2-sidecar/", command, "sums")
            assert "stage 'count' leaves out instances" in told
        await running.conveyor("checkpoint", "trigger", "sums", "--to", f"{tmp_path}/saved/")
        await sums.goes_on()
        await sums.lose_the_disk()
        for file in sorted(tmp_path.glob("lost.sqlite*"), reverse=True):
            file.rename(tmp_path / file.name.replace("lost", "counts"))
        await sums.ends_right_from(START)


async def test_a_lost_state_waits_for_its_checkpoint(tmp_path: Path) -> None:
    """No checkpoint is taken of the empty state, because it would displace good ones."""
    async with counting(tmp_path) as sums:
        running = sums.running
        trigger = ["checkpoint", "trigger", "sums", "--to", f"{tmp_path}/saved/"]
        saved = json.loads(await running.conveyor(*trigger, "-o", "json"))
        await sums.goes_on()
        assert "conveyor checkpoint restore" in await sums.lose_the_disk()
        code, told = await running.said(*trigger)
        assert code
        assert "no instance of transform count uses the database" in told
        await running.conveyor("pause", "sums")
        await running.wait_for_phase("sums", "Stopped", timeout_seconds=120)
        sums.empty_the_table()
        await running.conveyor("checkpoint", "restore", saved["name"])
        await running.conveyor("resume", "sums")
        await sums.ends_right_from({one["partition"]: one["ordinal"] for one in saved["positions"]})


async def test_a_lost_state_is_made_anew_from_the_start(tmp_path: Path) -> None:
    """Records that were waiting for the lost state are not counted in addition to reread ones."""
    async with counting(tmp_path) as sums:
        await sums.lose_the_disk()
        sums.empty_the_table()
        await sums.running.conveyor("seek", "sums", "--to", "start")
        await sums.ends_right_from(START)


async def test_a_lost_state_is_abandoned(tmp_path: Path) -> None:
    """After `abandonDatabase`, numbering restarts and no record is lost or duplicated."""
    async with counting(tmp_path) as sums:
        told = await sums.lose_the_disk()
        (key,) = re.findall(r"abandonDatabase:\s+db-[0-9a-f]+", told)
        await sums.running.apply(PIPELINE.replace("transform: count", f"transform: count, {key}"))
        for part, end in (await sums.ends()).items():
            records, total, numbers = sums.sums()[part]
            assert (records, total) == (len(labelled(end)), sum(labelled(end)))
            assert numbers < sum(range(records + 1))
