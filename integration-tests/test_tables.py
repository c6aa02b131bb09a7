"""Tables through real processes: mixed with single records, ordered by key, and with bad rows."""

from __future__ import annotations

import contextlib
import itertools
import json
import sqlite3
from collections.abc import AsyncIterator, Mapping
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import Deployment, deployed

from conveyor_cli.processes import wait_until

pytestmark = pytest.mark.asyncio

ROWS, BAD_OFFSET = 2_000, 777
KEPT = [offset for offset in range(ROWS) if offset % 10 != 9]
SERVICES = {
    "sources": ("tables", "records"),
    "transforms": ("frames", "values"),
    "sinks": ("table_sink", "record_sink", "gate"),
}


class Tables:
    """Pipelines of a source, a transform and a sink, each of which writes a table of its name."""

    def __init__(self, running: Deployment, directory: Path) -> None:
        self.running = running
        self._path = directory / "output.sqlite"

    async def apply(
        self,
        name: str,
        services: tuple[str, str, str],
        *,
        transform: Mapping[str, object] = {},
        sink: Mapping[str, str] = {},
        order: str = "none",
        gated: bool = False,
    ) -> None:
        with contextlib.closing(sqlite3.connect(self._path, timeout=30)) as database:
            database.execute(
                f'CREATE TABLE {name} ("offset" INTEGER, origin TEXT, process INTEGER)'
            )
        stages = [
            {"id": "read", "source": services[0]},
            {"id": "change", "transform": services[1], **transform},
            {"id": "write", "sink": services[2], "config": {"table": name, **sink}},
        ]
        edges = [
            {"from": one, "to": other, "order": order}
            for one, other in itertools.pairwise(("read", "change", "write"))
        ]
        if gated:
            stages.append({"id": "gate", "sink": "gate"})
            edges.append({"from": "read", "to": "gate"})
        spec = {"stages": stages, "edges": edges}
        manifest = {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": {"name": name}}
        assert await self.running.apply_documents(json.dumps({**manifest, "spec": spec}))

    async def written(self, name: str) -> list[tuple[int, str, int]]:
        """Wait for a pipeline to complete, and return its rows in the order of their writes."""
        await self.running.wait_for_phase(name, "Completed")
        return self.written_so_far(name)

    def written_so_far(self, name: str) -> list[tuple[int, str, int]]:
        with contextlib.closing(sqlite3.connect(self._path, timeout=30)) as database:
            return database.execute(f"SELECT * FROM {name} ORDER BY rowid").fetchall()

    async def offsets(self, name: str) -> list[int]:
        return sorted(offset for offset, _, _ in await self.written(name))

    async def counts(self, name: str, expected: list[tuple[int, int, int, int]]) -> None:
        """Wait until status has these rows in, out, filtered and dead-lettered for each stage."""
        found: list[tuple[int, int, int, int]] = []

        async def agree() -> bool:
            status = await self.running.admin.pipeline_status(name)
            found[:] = [
                (one.records_in, one.records_out, one.filtered, one.dead_lettered)
                for one in (stage.total for stage in status.stages)
            ]
            return found == expected and not status.imbalances

        try:
            await wait_until(agree, f"the counts of {name}", timeout_seconds=30)
        finally:
            assert found == expected


@contextlib.asynccontextmanager
async def started(directory: Path, **commands: list[str]) -> AsyncIterator[Tables]:
    """Run the usual services, and one more process for each of `commands`."""
    environment = {
        "TABLES_DIRECTORY": str(directory),
        "TABLES_ROWS": str(ROWS),
        "APPEND_OUTPUT": str(directory / "appended"),
        "HEARTBEAT_INTERVAL_SECS": "1",
    }
    async with deployed(directory, routers=1, environment=environment) as running:
        for name, services in SERVICES.items():
            running.cluster.add_service(name, app("table_services", *services))
        for name, command in commands.items():
            running.cluster.add_service(name, command)
        running.cluster.start()
        await running.wait_for_services(sum(map(len, SERVICES.values())) + len(commands))
        yield Tables(running, directory)


@pytest.mark.long
async def test_any_stage_follows_any_other_and_a_bad_row_is_one_dead_letter(tmp_path: Path) -> None:
    async with started(tmp_path, plain=app("plain_services", "append")) as tables:
        kinds = ("tables", "records"), ("frames", "values"), ("table-sink", "record-sink")
        mixes = {f"mix{number}": one for number, one in enumerate(itertools.product(*kinds))}
        for name, services in mixes.items():
            await tables.apply(name, services)
        await tables.apply("plain", ("tables", "frames", "append"))
        await tables.apply("rejects", mixes["mix0"], sink={"fault": "reject"})
        raises = {"config": {"fault": "raise"}, "retry": {"attempts": 2}}
        await tables.apply("raises", mixes["mix1"], transform=raises)

        for name, (source, _, _) in mixes.items():
            expected = KEPT if source == "tables" else list(range(0, ROWS, 10))
            assert await tables.offsets(name) == expected, mixes[name]
        await tables.running.wait_for_phase("plain", "Completed")
        lines = (tmp_path / "appended").read_text().splitlines()
        assert sorted(lines) == sorted(f"0 {offset}" for offset in KEPT)
        read, changed = (ROWS, ROWS, 0, 0), (ROWS, len(KEPT), ROWS - len(KEPT), 0)
        for name in ("mix0", "mix1", "mix2", "plain"):
            await tables.counts(name, [read, changed, (len(KEPT), len(KEPT), 0, 0)])
        await tables.counts("rejects", [read, changed, (len(KEPT), len(KEPT) - 1, 0, 1)])

        for name in ("rejects", "raises"):
            assert await tables.offsets(name) == [one for one in KEPT if one != BAD_OFFSET]
            await assert_one_dead_row(tables.running, name)
        (tmp_path / "fixed").touch()
        for name in ("rejects", "raises"):
            await tables.running.tells("1 of 1 redriven", "dlq", "redrive", name)
            assert await tables.offsets(name) == KEPT


async def assert_one_dead_row(running: Deployment, name: str) -> None:
    (group,) = json.loads((await running.said("dlq", "ls", name, "-o", "json"))[1])["groups"]
    letter = json.loads((await running.said("dlq", "show", name, group["latest"], "-o", "json"))[1])
    assert group["letters"] == 1
    assert "is not welcome" in letter["reason"]
    assert json.loads(letter["record"]["payload_text"])["offset"] == BAD_OFFSET
    assert letter["record"]["key"] == f"airport-{BAD_OFFSET % 50}"


@pytest.mark.long
async def test_each_key_stays_in_order_on_one_of_two_instances(tmp_path: Path) -> None:
    """A bad row delays its table, and the later tables of its key bucket wait for it."""
    async with started(tmp_path, second=app("table_services", "frames")) as tables:
        twice = {"parallelism": 2, "config": {"fault": "reject"}}
        await tables.apply(
            "keyed", ("tables", "frames", "table-sink"), transform=twice, order="key"
        )
        rows = await tables.written("keyed")

    assert sorted(offset for offset, _, _ in rows) == [one for one in KEPT if one != BAD_OFFSET]
    assert len({process for _, _, process in rows}) == 2
    for key in {origin for _, origin, _ in rows}:
        own = [row for row in rows if row[1] == key]
        assert own == sorted(own)
        assert len({process for _, _, process in own}) == 1


@pytest.mark.long
async def test_a_row_is_redriven_although_its_table_was_replayed(tmp_path: Path) -> None:
    """The sink skips the replayed table, so nothing reports the bad row a second time."""
    async with started(tmp_path) as tables:
        running, processes = tables.running, tables.running.cluster.processes
        services = "tables", "frames", "table-sink"
        await tables.apply("replayed", services, sink={"fault": "reject"}, gated=True)
        await wait_until(
            lambda: len(tables.written_so_far("replayed")) == len(KEPT) - 1,
            "all good rows",
            timeout_seconds=60,
        )
        tapped = await running.conveyor(
            "tap", "replayed/gate", "--filter", 'key == "airport-3"', "--limit", "2", "-o", "json"
        )
        victims = [one for name, one in processes.items() if not name.startswith("router")]
        for process in victims:
            process.kill()
        (tmp_path / "opened").touch()
        for process in victims:
            process.start()
        assert await tables.offsets("replayed") == [one for one in KEPT if one != BAD_OFFSET]
        await assert_one_dead_row(running, "replayed")

        (tmp_path / "fixed").touch()
        await running.tells("1 of 1 redriven", "dlq", "redrive", "replayed")
        assert await tables.offsets("replayed") == KEPT
    assert [json.loads(line)["value"]["origin"] for line in tapped.splitlines()[:2]] == [
        "airport-3"
    ] * 2


@pytest.mark.long
async def test_a_table_whose_rows_all_fail_counts_as_its_rows(tmp_path: Path) -> None:
    async with started(tmp_path) as tables:
        running = tables.running
        await tables.apply("broken", ("tables", "frames", "table-sink"), sink={"fault": "all"})
        assert await tables.offsets("broken") == []
        (group,) = json.loads((await running.said("dlq", "ls", "broken", "-o", "json"))[1])[
            "groups"
        ]
        assert group["letters"] == len(KEPT)
        shown = await running.conveyor("dlq", "show", "broken", group["latest"])
        assert "an Arrow table of 360 rows" in shown
        assert '"origin":"airport-1"' in shown
        await running.tells("1,800 dead letters are stored", "why", "broken")

        (tmp_path / "fixed").touch()
        await running.tells("1800 of 1800 redriven", "dlq", "redrive", "broken")
        assert await tables.offsets("broken") == KEPT


@pytest.mark.long
async def test_a_table_that_crashes_its_service_is_redriven(tmp_path: Path) -> None:
    async with started(tmp_path) as tables:
        running, process = tables.running, tables.running.cluster.processes["transforms"]
        stage = {"config": {"fault": "crash"}}
        await tables.apply("stuck", ("tables", "frames", "table-sink"), transform=stage)

        async def is_dead_lettered() -> bool:
            if not process.running:
                process.start()
            status = await running.admin.pipeline_status("stuck")
            return process.running and any(one.total.dead_lettered for one in status.stages)

        await wait_until(is_dead_lettered, "the table's dead letter", timeout_seconds=90)
        assert set(await tables.offsets("stuck")).isdisjoint(range(400, 800))

        (tmp_path / "fixed").touch()
        await running.tells("redriven", "dlq", "redrive", "stuck")
        assert await tables.offsets("stuck") == KEPT
