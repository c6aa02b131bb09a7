"""A connector pipeline keeps its guarantee through the operations that change it."""

from __future__ import annotations

import re
import sqlite3
import tempfile
from contextlib import closing, suppress
from pathlib import Path

import pytest
from harness.deployment import Deployment, deployed

from conveyor_cli.processes import free_ports, program, wait_until

PIPELINE = """
apiVersion: conveyor/v1
kind: Sink
metadata: {name: store}
spec:
  connector: sqlite
  config: {path: DIRECTORY/shop.sqlite, table: unused}
---
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: orders}
spec:
  delivery: exactly-once
  stages:
    - {source: connector/generate, SOURCE}
    - {id: once, transform: connector/dedupe, config: {key: [id], within: 1s}}
    - {id: out, sink: store, config: {table: orders}}
"""


def written(directory: Path) -> list[int]:
    """Return the sorted IDs in the table."""
    url = f"file:{directory}/shop.sqlite?mode=ro"
    with suppress(sqlite3.OperationalError), closing(sqlite3.connect(url, uri=True)) as db:
        return [row[0] for row in db.execute("SELECT id FROM orders ORDER BY id")]
    return []


def add_host(site: Deployment, sockets: str, policy: str, suffix: str = "") -> None:
    """Add a sidecar and its host, which the caller starts."""
    directory, shared = site.cluster.directory, {"CONVEYOR_DISCOVERY__SOCKETS": sockets}
    (directory / "policy.yaml").write_text(f'connectors: ["*"]\n{policy}\n')
    port, unused = free_ports(2)
    site.cluster.add_sidecar(
        f"sidecar{suffix}", port, [unused], shared | {"PASSWORD": "marked-4711"}
    )
    options = [f"--policy={directory}/policy.yaml", f"--state={directory}/state"]
    site.cluster.add(f"host{suffix}", [program("conveyor-connectors"), *options], shared)


@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.asyncio
async def test_why_names_the_database_error_that_keeps_a_stage_from_starting(
    tmp_path: Path,
) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    config = f'{{url: "postgresql://writer@{address}/shop", password: "${{env:PASSWORD}}"}}'
    manifest = PIPELINE.replace("SOURCE", "id: a").replace("sqlite\n", "postgres\n")
    manifest = manifest.replace("{path: DIRECTORY/shop.sqlite, table: unused}", config)
    with tempfile.TemporaryDirectory() as sockets:
        async with deployed(tmp_path, routers=1) as site:
            add_host(site, sockets, f'connect: ["{address}"]')
            site.cluster.start()
            assert await site.apply_documents(manifest)
            said = await site.tells("its database yet (", "why", "orders", timeout_seconds=120)
    assert "refused" in said
    assert "marked-" not in said


@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.asyncio
async def test_change_pause_rename_seek_and_delete(tmp_path: Path) -> None:
    def manifest(source: str) -> str:
        return PIPELINE.replace("DIRECTORY", str(tmp_path)).replace("SOURCE", source)

    async def flows() -> None:
        goal = len(written(tmp_path)) + 20
        await wait_until(lambda: len(written(tmp_path)) >= goal, "rows", timeout_seconds=60)

    with tempfile.TemporaryDirectory() as sockets:
        async with deployed(tmp_path, routers=1) as site:
            add_host(site, sockets, f'write: ["{tmp_path}"]')
            assert await site.apply_documents(manifest("id: a, config: {interval: 10ms}"))
            await site.tells("no connector host is registered", "why", "orders")
            site.cluster.start()
            await flows()

            (tmp_path / "new.yaml").write_text(manifest("id: a, config: {interval: 20ms}"))
            await site.tells("provided that a connector host", "plan", f"-f{tmp_path}/new.yaml")
            assert await site.apply_documents((tmp_path / "new.yaml").read_text())
            await site.tells("Running", "status", "orders")
            await flows()
            await site.conveyor("checkpoint", "trigger", "orders", "--to", f"{tmp_path}/saved")
            await site.conveyor("pause", "orders")
            await site.wait_for_phase("orders", "Stopped")
            assert await site.apply_documents(manifest("id: b, renamedFrom: a"))
            assert await site.apply_documents(manifest("id: b, config: {interval: 10ms}"))
            await flows()

            end = len(written(tmp_path)) + 2_000
            assert await site.apply_documents(manifest(f"id: b, config: {{count: {end}}}"))
            await site.wait_for_phase("orders", "Completed")
            assert written(tmp_path) == list(range(end))

            assert await site.apply_documents(manifest("id: b, config: {count: 5, seed: 1}"))
            await site.tells("its positions belong to another input", "why", "orders")
            await site.conveyor("seek", "orders", "--to", "start", "--reset-state", "--yes")
            await site.wait_for_phase("orders", "Completed")
            assert written(tmp_path) == sorted([*range(end), *range(5)])

            async def is_gone() -> bool:
                return not await site.registered()

            await site.admin.delete("Pipeline", "orders")
            await wait_until(is_gone, "the services to stop")


@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.asyncio
async def test_stages_move_when_their_sidecar_stops_or_their_host_dies(tmp_path: Path) -> None:
    manifest = """
    apiVersion: conveyor/v1
    kind: Pipeline
    metadata: {name: orders}
    spec:
      stages:
        - {id: in, source: connector/generate, config: {interval: 10ms}}
        - {id: out, sink: connector/stdout}
    """

    def printed(suffix: str) -> list[int]:
        log = site.cluster.processes[f"host{suffix}"].log.read_text()
        return [int(one) for one in re.findall(r'^\{"id":(\d+),', log, re.MULTILINE)]

    async def flows(suffix: str) -> None:
        goal = len(printed(suffix)) + 20
        await wait_until(lambda: len(printed(suffix)) >= goal, "records", timeout_seconds=90)

    with tempfile.TemporaryDirectory() as first, tempfile.TemporaryDirectory() as second:
        async with deployed(tmp_path, routers=1) as site:
            add_host(site, first, "", "-a")
            site.cluster.start()
            assert await site.apply_documents(manifest)
            await flows("-a")
            add_host(site, second, "", "-b")
            site.cluster.start()
            await site.tells("sidecar-b", "get", "sidecars")
            assert site.cluster.processes["sidecar-a"].stop() == 0
            await flows("-b")
            site.cluster.processes["sidecar-a"].start()
            site.cluster.processes["host-b"].kill()
            await flows("-a")
    seen = {*printed("-a"), *printed("-b")}
    assert seen >= set(range(max(printed("-b")) + 1))
