"""An aggregation of tables counts each row once across checkpoints, seeks, backups and upgrades."""

from __future__ import annotations

import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from chain.earlier import Earlier, earlier
from harness.apps import app
from harness.deployment import Deployment, deployed

from conveyor_cli.processes import program, wait_until
from conveyor_grpc.errors import ControlError

pytestmark = [pytest.mark.asyncio, pytest.mark.long, pytest.mark.timeout(300)]

ROWS, WINDOW, KEYS = 6_000, 100, 3
STAGES = ("numbers", "windows", "store")
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: windowed}
spec:
  delivery: exactly-once
  stages:
    - {id: numbers, source: numbers}
    - {id: windows, transform: windows}
    - {id: store, sink: store}
  edges:
    - {from: numbers, to: windows, order: %s}
    - {from: windows, to: store}
"""
QUERY = """
SELECT key, time_bucket(INTERVAL 100 SECONDS, time), count(*) AS numbers, sum(number) AS total
FROM input GROUP BY ALL
"""
EXPECTED = sorted(
    (str(key), len(rows), sum(rows))
    for start in range(0, ROWS, WINDOW)
    for key in range(KEYS)
    for rows in [[row for row in range(start, start + WINDOW) if row % KEYS == key]]
)


@dataclass
class Windowed:
    """The running pipeline, with its input and its output."""

    running: Deployment
    directory: Path

    def query(self, sql: str) -> list[Any]:
        with closing(sqlite3.connect(self.directory / "output.sqlite", timeout=30)) as db, db:
            return db.execute(sql).fetchall()

    def set(self, name: str, value: int) -> None:
        (self.directory / "new").write_text(str(value))
        (self.directory / "new").replace(self.directory / name)

    async def command(self, *arguments: str) -> str:
        code, output = await self.running.said(*arguments)
        assert code == 0, output
        return output

    async def read_to(self, end: int) -> None:
        """Let the source read up to an offset, and wait until that position is committed."""
        self.set("available", end)

        async def is_committed() -> bool:
            with suppress(ControlError):
                positions = await self.running.checkpoints.get_positions("default/windowed")
                return [one.ordinal for one in positions] == [end]
            return False

        await wait_until(is_committed, f"position {end}", timeout_seconds=90)

    async def pause(self) -> None:
        await self.command("pause", "windowed")
        await self.running.wait_for_phase("windowed", "Stopped")

    async def assert_completes_exactly(self) -> None:
        await self.read_to(ROWS)
        await self.running.wait_for_phase("windowed", "Completed")
        assert sorted(self.query("SELECT key, numbers, total FROM windows")) == EXPECTED


@asynccontextmanager
async def windowed(
    directory: Path, order: str = "none", release: Earlier | None = None, query: str = ""
) -> AsyncIterator[Windowed]:
    """Run the pipeline with a sidecar per stage. Routers and sidecars are those of `release`."""
    environment = {
        "TABLES_DIRECTORY": str(directory),
        "TABLES_ROWS": str(ROWS),
        "TABLES_QUERY": query,
        "HEARTBEAT_INTERVAL_SECS": "1",
    }
    path = release.program if release else program
    async with deployed(
        directory, routers=1, environment=environment, router_program=[path("conveyor-router")]
    ) as running:
        pipeline = Windowed(running, directory)
        pipeline.query("CREATE TABLE windows (key TEXT, numbers INTEGER, total INTEGER)")
        for name in STAGES:
            role = {"TABLES_ROLE": name}
            _, sidecar = running.cluster.add_service(name, app("windowed_tables"), role)
            sidecar.command = [path("conveyor-sidecar")]
        running.cluster.start()
        await running.wait_for_services(len(STAGES))
        assert await running.apply_documents(PIPELINE % order)
        yield pipeline


@pytest.mark.parametrize(
    ("order", "query"), [("none", ""), ("key", ""), ("key", QUERY)], ids=["none", "key", "sql"]
)
async def test_a_checkpoint_and_a_seek_rebuild_the_same_windows(
    tmp_path: Path, order: str, query: str
) -> None:
    """The checkpoint has an open window, and every replay cuts its tables elsewhere."""
    saved = f"{tmp_path}/saved/"
    async with windowed(tmp_path, order, query=query) as pipeline:
        await pipeline.read_to(1_030)
        await pipeline.command("checkpoint", "trigger", "windowed", "--to", saved)
        await pipeline.read_to(2_050)
        await pipeline.command("checkpoint", "trigger", "windowed", "--to", saved, "--keep", "1")
        (checkpoint,) = Path(saved).rglob("*.checkpoint")
        ((written,),) = pipeline.query("SELECT count(*) FROM windows")
        await pipeline.read_to(4_070)
        await pipeline.pause()
        pipeline.query(f"DELETE FROM windows WHERE rowid > {written}")
        await pipeline.command("checkpoint", "restore", "--yes", str(checkpoint))
        await pipeline.command("resume", "windowed")
        await pipeline.assert_completes_exactly()

        pipeline.query("DELETE FROM windows")
        await pipeline.command("seek", "windowed", "--to", "start", "--reset-state")
        await pipeline.assert_completes_exactly()


@pytest.mark.parametrize("size", [50, 70], ids=["same tables", "other tables"])
async def test_restored_routers_lose_and_duplicate_no_row(tmp_path: Path, size: int) -> None:
    """A replay in other tables holds the pipeline until the seek that `conveyor why` suggests."""
    backup = str(tmp_path / "routers.backup")
    async with windowed(tmp_path) as pipeline:
        pipeline.set("size", 50)
        await pipeline.read_to(1_050)
        await pipeline.command("backup", backup)
        await pipeline.read_to(2_050)
        await pipeline.pause()
        pipeline.set("size", size)
        pipeline.set("available", ROWS)
        await pipeline.command("restore", "--yes", backup)
        if size != 50:
            said = await pipeline.running.tells("replayed in other tables", "why", "windowed")
            assert "`conveyor seek` the partition to 2050" in " ".join(said.split())
            await pipeline.command("seek", "windowed", "--to", "2050")
        await pipeline.assert_completes_exactly()


async def test_a_cluster_of_mixed_releases_counts_each_row_once(tmp_path: Path) -> None:
    """Processes of a release without tables are upgraded, and two sidecars are rolled back."""
    try:
        release = earlier("973841ae")
    except LookupError as error:
        pytest.skip(str(error))
    steps = [(name, program) for name in ("router", *STAGES)]
    steps += [(name, release.program) for name in ("windows", "numbers")]
    async with windowed(tmp_path, release=release) as pipeline:
        running, end = pipeline.running, 650
        await pipeline.read_to(end)
        for name, path in steps:
            is_router = name == "router"
            processes = running.cluster.processes
            process = running.routers[0] if is_router else processes[f"{name}-sidecar"]
            end += 700
            if path is not program:  # An older sidecar cannot acknowledge tables.
                await pipeline.pause()
            pipeline.set("available", end - 300)  # Rows are in flight during an upgrade.
            process.terminate()
            await wait_until(lambda process=process: not process.running, f"{name} to stop")
            replacement = path("conveyor-router" if is_router else "conveyor-sidecar")
            process.command = [replacement, *process.command[1:]]
            process.start()
            if path is not program:  # This is rejected until the source has registered again.
                await running.tells("resumed", "resume", "windowed")
            await pipeline.read_to(end)
        await pipeline.assert_completes_exactly()
