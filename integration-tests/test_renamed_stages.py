"""Stages of a running exactly-once pipeline are renamed, reset and purged.

The transform numbers the records of each partition and the sink adds them up, so lost state, a
reread record and a duplicate each change the sums.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from harness.apps import app
from harness.deployment import Deployment, deployed

from conveyor_cli.processes import wait_until

pytestmark = pytest.mark.asyncio

SERVICES = (("source", "endless"), ("transform", "label"), ("transform", "count"), ("sink", "sums"))
FIRST = "endless label count sums"


@dataclass
class Shop:
    running: Deployment
    directory: Path

    def manifest(self, ids: str, renamed_from: str = "") -> str:
        """Write the pipeline with these stage IDs; return the path."""
        new, old = ids.split(), (renamed_from or ids).split()
        stages = [
            {"id": stage, kind: service} | ({"renamedFrom": before} if before != stage else {})
            for (kind, service), stage, before in zip(SERVICES, new, old, strict=True)
        ]
        stages[2]["config"] = {"to": new[3]}
        document = {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": {"name": "shop"}}
        path = self.directory / "shop.json"
        spec = {"delivery": "exactly-once", "stages": stages}
        path.write_text(json.dumps(document | {"spec": spec}))
        return str(path)

    async def conveyor(self, *arguments: str, expect: int = 0) -> str:
        code, output = await self.running.said(*arguments)
        assert code == expect, output
        return output

    async def data(self, *arguments: str) -> Any:
        return json.loads(await self.conveyor(*arguments, "-o", "json"))

    def query(self, file: str, statement: str) -> list[Any]:
        with closing(sqlite3.connect(self.directory / file, timeout=30)) as connection, connection:
            return connection.execute(statement).fetchall()

    def sums(self) -> dict[str, list[int]]:
        return {part: row for part, *row in self.query("sums.sqlite", "SELECT * FROM sums")}

    async def advances(self) -> None:
        def records() -> int:
            return sum(row[0] for row in self.sums().values())

        due = records() + 200
        await wait_until(lambda: records() >= due, f"{due} records", timeout_seconds=60)

    async def completes(self) -> dict[str, list[int]]:
        """Let the source end; return the sums of a run without any change."""
        (self.directory / "enough").touch()
        await self.running.wait_for_phase("shop", "Completed")
        expected = {}
        for part in "ab":
            end = int((self.directory / f"enough-{part}").read_text())
            offsets = [offset for offset in range(end) if offset % 10 != 9]
            expected[part] = [len(offsets), sum(offsets), sum(range(len(offsets) + 1))]
        return expected

    def stored_stages(self) -> set[str]:
        """Return the stages that have a row in any of Conveyor's tables."""
        tables = (
            "SELECT m.name FROM sqlite_master m, pragma_table_info(m.name) c"
            " WHERE m.type = 'table' AND c.name = 'stage'"
        )
        return {
            stage.rpartition("/")[2]
            for file in ("counts.sqlite", "sums.sqlite")
            for (table,) in self.query(file, tables)
            for (stage,) in self.query(file, f"SELECT stage FROM {table} WHERE stage <> ''")
        }


@asynccontextmanager
async def started(directory: Path) -> AsyncIterator[Shop]:
    environment = {
        "ENDLESS_ENOUGH": str(directory / "enough"),
        "RENAMED_DIRECTORY": str(directory),
        "HEARTBEAT_INTERVAL_SECS": "1",
    }
    async with deployed(directory, routers=1, environment=environment) as running:
        shop = Shop(running, directory)
        shop.query("sums.sqlite", "CREATE TABLE sums (part PRIMARY KEY, records, total, numbers)")
        for name in ("endless_source", "label_transform", "renamed_services"):
            running.cluster.add_service(name.partition("_")[0], app(name))
        running.cluster.start()
        await running.wait_for_services(len(SERVICES))
        await shop.conveyor("apply", "-f", shop.manifest(FIRST))
        await shop.advances()
        yield shop


@pytest.mark.long
async def test_renamed_stages_give_the_same_result(tmp_path: Path) -> None:
    """Results are unchanged by two renames with records in flight and earlier dead letters."""
    (tmp_path / "broken").touch()
    async with started(tmp_path) as shop:
        second, third = "read clean tally store", "input clean number output"
        planned = await shop.conveyor("plan", "-f", shop.manifest(second), expect=1)
        assert "! the state of stage 'count' is lost" in planned
        assert "! the positions of source 'endless' in 2 partitions are lost" in planned
        assert "--allow-reset" in await shop.conveyor(
            "apply", "-f", shop.manifest(second), expect=1
        )

        (tmp_path / "blocked").touch()
        await wait_until((tmp_path / "waiting").exists, "counted records in flight")
        said = await shop.conveyor("apply", "-f", shop.manifest(second, FIRST))
        assert "stage 'count' is renamed to 'tally' and keeps its state" in said
        (tmp_path / "blocked").unlink()
        await shop.advances()
        await shop.conveyor("apply", "-f", shop.manifest(third, second))
        await shop.advances()
        # Outputs that are still retained may be routed to "store", which only `renamedFrom` names.
        await shop.conveyor("pause", "shop")
        await shop.running.wait_for_phase("shop", "Stopped")
        await shop.conveyor("apply", "-f", shop.manifest(third))
        await shop.advances()

        (tmp_path / "broken").unlink()
        redriven = await shop.data("dlq", "redrive", "shop", "--stage", "number")
        assert (redriven["ended"], redriven["stray"]) == (2, 0)
        expected = await shop.completes()
        assert shop.sums() == expected
        assert shop.stored_stages() == {"count", "sums"}

        warned = await shop.conveyor("seek", "shop", "--to", "start", "--dry-run")
        assert "stage 'number' keeps its state and counts the reread records twice" in warned
        assert "sink 'output' writes the reread records again" in warned
        shop.query("sums.sqlite", "DELETE FROM sums")
        (tmp_path / "enough").unlink()
        await shop.conveyor("seek", "shop", "--to", "start", "--reset-state")
        await shop.advances()
        expected = await shop.completes()
        assert shop.sums() == expected

        (purged,) = (await shop.data("purge", "shop", "--yes"))["stages"]
        assert (purged["stage"], purged["service"]) == ("count", "count")
        assert {one.partition("+")[1] for one in shop.stored_stages() - {"sums"}} == {"+"}
        deleted = await shop.conveyor("delete", "pipeline", "shop")
        assert "retained outputs of stage 'number' stay in the database of transform" in deleted
        assert "`conveyor purge shop`" in deleted
        assert "would remove" in await shop.conveyor("purge", "shop", "--dry-run")
        assert len(shop.stored_stages()) == 2
        await shop.conveyor("purge", "shop", "--yes")
        assert not shop.stored_stages()
        assert shop.sums() == expected


@pytest.mark.long
@pytest.mark.parametrize("options", [(), ("--document",)])
async def test_a_checkpoint_is_restored_across_renames(tmp_path: Path, options: Any) -> None:
    """The checkpoint is taken after one rename and restored after one that swaps two IDs."""
    async with started(tmp_path) as shop:

        async def paused() -> None:
            await shop.conveyor("pause", "shop")
            await shop.running.wait_for_phase("shop", "Stopped")

        second, third = "read label tally sums", "input tally label sums"
        await shop.conveyor("apply", "-f", shop.manifest(second, FIRST))
        await shop.advances()
        await paused()
        saved, file = shop.sums(), str(tmp_path / "shop.checkpoint")
        await shop.conveyor("checkpoint", "trigger", "shop", "--to", file)
        await shop.conveyor("apply", "-f", shop.manifest(third, second))
        await shop.advances()
        await paused()
        await shop.conveyor("checkpoint", "restore", file, "--yes", *options)
        for part, (records, total, numbers) in saved.items():
            shop.query(
                "sums.sqlite", f"REPLACE INTO sums VALUES ('{part}', {records}, {total}, {numbers})"
            )
        await shop.conveyor("resume", "shop")
        await shop.advances()
        expected = await shop.completes()
        assert shop.sums() == expected
        status = await shop.running.admin.pipeline_status("shop")
        assert [one.stage for one in status.stages] == (second if options else third).split()


@pytest.mark.long
async def test_a_reset_empties_the_state_and_writes_no_record_twice(tmp_path: Path) -> None:
    async with started(tmp_path) as shop:
        await shop.conveyor("reset", "shop", "--stage", "count")
        await shop.advances()
        expected = await shop.completes()
        for part, (records, total, numbers) in shop.sums().items():
            assert [records, total] == expected[part][:2]
            assert numbers < expected[part][2]
