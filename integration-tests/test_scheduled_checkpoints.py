"""The leader takes the checkpoints that a manifest schedules."""

from __future__ import annotations

import asyncio
import json
import signal
import sqlite3
import urllib.request
from contextlib import closing
from pathlib import Path

import pytest
from harness import namespaces
from harness.apps import app
from harness.counting import PIPELINE, assert_once, counting, more_records, offsets_of, to_the_end
from harness.deployment import Deployment
from harness.pods import ROUTERS, Pods, ready
from harness.servers.minio import CREDENTIALS, REGION, minio

from conveyor_cli.processes import LocalCluster, free_ports, wait_until
from conveyor_operations.checkpoints.locations import listed, read

pytestmark = [pytest.mark.asyncio, pytest.mark.timeout(400)]

UNSCHEDULED = PIPELINE.replace("label, ", "")
IDLE_SOURCE = """
import asyncio
from conveyor_sdk import run, source

@source(partitions=["a", "b"], stable_offsets=True)
async def endless(partition: str, resume: int | None):
    if not resume:
        yield {"partition": partition, "offset": 0}, 1
    await asyncio.Event().wait()

run()
"""


def scheduled(policy: str) -> str:
    return UNSCHEDULED.replace("sink: sums", f"sink: sums, checkpoints: {{{policy}}}")


async def names(location: str) -> list[str]:
    return [one.name for one in await asyncio.to_thread(listed, location)]


async def another_checkpoint(location: str) -> None:
    before = await names(location)

    async def is_stored() -> bool:
        return bool({*await names(location)} - {*before})

    await wait_until(is_stored, "another checkpoint", timeout_seconds=90)


def assert_consistent(name: str) -> None:
    """The saved state has counted exactly the records before the saved positions."""
    with read(name, states=True) as found:
        entries = [one for one in found.of_stage("count") if one.name == "numbers"]
        positions = {one.partition: one.ordinal for one in found.header.positions if one.ordinal}
        assert {json.loads(one.key): int(one.value) for one in entries} == positions


async def restore_and_finish(running: Deployment, table: sqlite3.Connection, location: str) -> None:
    """Restore the oldest checkpoint, and check every record after it."""
    await running.apply_documents(scheduled(f"every: 2h, to: '{location}'"))
    assert (await running.said("pause", "sums"))[0] == 0
    await running.wait_for_phase("sums", "Stopped")
    assert_once(table, {}, dict(table.execute("SELECT part, records FROM sums")))
    with table:
        table.execute("DELETE FROM sums")
    for name in await names(location):
        await asyncio.to_thread(assert_consistent, name)
    _, described = await running.said("checkpoint", "describe", name, "-o", "json")
    code, said = await running.said("checkpoint", "restore", name, "--document")
    assert code == 0, said
    document = json.loads((await running.admin.get("Pipeline", "sums")).document)
    assert document["spec"]["checkpoints"]["every"] == "2h"
    await running.said("resume", "sums")
    await more_records(table)
    ends = await to_the_end(running, running.cluster.directory)
    assert_once(table, offsets_of(json.loads(described)), ends)


@pytest.mark.long
async def test_a_schedule_recovers_from_an_unusable_directory(tmp_path: Path) -> None:
    location = tmp_path / "checkpoints"
    location.touch()
    async with counting(tmp_path, CONVEYOR_CHECKPOINTS__BASE_DIR=f"{tmp_path}") as (running, table):

        async def instances() -> list[object]:
            status = await running.admin.pipeline_status("sums")
            return [one.instance.term for stage in status.stages for one in stage.instances]

        await running.apply(UNSCHEDULED)
        await more_records(table)
        before = await instances()
        assert await running.apply_documents(scheduled("every: 1s"))
        await running.tells(f"cannot store a checkpoint in {location}", "why", "sums")
        await more_records(table)
        assert await instances() == before, "the pipeline was neither restarted nor paused"
        location.unlink()
        await running.tells(f"the last checkpoint was stored in {location}", "status", "sums")
        await restore_and_finish(running, table, f"{location}")


@pytest.mark.long
async def test_idle_paused_and_recreated_pipelines(tmp_path: Path) -> None:
    location, address = f"{tmp_path}/saved", f"127.0.0.1:{free_ports(1)[0]}"
    async with counting(tmp_path) as (running, _):

        async def is_idle() -> bool:
            reports = (await running.admin.pipeline_status("sums")).checkpoints
            return any(not one.every_ms and one.stored_ago_ms > 4_000 for one in reports)

        async def restart() -> None:
            (router,) = running.routers
            router.kill()
            router.environment = {**router.environment, "CONVEYOR_METRICS__LISTEN_ADDR": address}
            router.start()
            await running.tells("the last checkpoint was stored", "status", "sums")

        manifest = scheduled(f"every: 1h, keep: 1, to: {location}")
        await running.apply(manifest)
        await running.tells("the last checkpoint was stored", "status", "sums")
        first = await names(location)
        await restart()
        with await asyncio.to_thread(urllib.request.urlopen, f"http://{address}/metrics") as page:
            metrics = page.read().decode()
        assert 'conveyor_router_checkpoint_failing{pipeline="default/sums"} 0' in metrics
        assert 'conveyor_router_checkpoint_age_seconds{pipeline="default/sums"}' in metrics
        await running.apply(
            manifest.replace("1h", "1s").replace("delivery", "enabled: false, delivery")
        )
        await wait_until(is_idle, "skipped checkpoints", timeout_seconds=60)
        assert await names(location) == first
        await running.admin.delete("Pipeline", "sums")
        await running.wait_for_phase("sums", "")
        source = running.cluster.processes["endless"]
        source.kill()
        source.command = [source.command[0], "-c", IDLE_SOURCE]
        source.start()
        await running.apply(manifest.replace("1h", "1s"))
        await wait_until(is_idle, "skipped checkpoints", timeout_seconds=90)
        assert (await names(location))[1:] == first


@pytest.mark.long
@pytest.mark.servers
async def test_the_schedule_survives_failovers_and_a_frozen_bucket(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in CREDENTIALS.items():
        monkeypatch.setenv(name, value)
    with minio() as server:
        location = f"s3://saved/prod?endpoint={server.endpoint}&region={REGION}"
        steady = {"CONVEYOR_CLUSTER__ELECTION_TIMEOUT_MS": "1500"}
        async with counting(tmp_path, 3, **CREDENTIALS, **steady) as (running, table):

            async def is_paused() -> bool:
                return bool((await running.admin.pipeline_status("sums")).summary.paused_for)

            def resumed() -> int:
                logs = (one.log.read_text() for one in running.routers)
                return sum(log.count("which an interrupted checkpoint had paused") for log in logs)

            await running.apply(scheduled(f"every: 2s, keep: 2, to: '{location}'"))
            await running.tells("NoSuchBucket", "why", "sums")
            await more_records(table)
            server.make_bucket("saved")
            sink = running.cluster.processes["sums"]
            for is_killed in (True, False):
                await another_checkpoint(location)
                await more_records(table)
                leader, before = await running.leader(), resumed()
                sink.pause()  # Keeps the next checkpoint in its pause.
                await wait_until(is_paused, "a pause", timeout_seconds=60)
                (leader.kill if is_killed else leader.pause)()
                await wait_until(lambda n=before: resumed() > n, "a resume", timeout_seconds=45)
                sink.resume()
                await another_checkpoint(location)
                (leader.start if is_killed else leader.resume)()
                await running.caught_up(leader, 60)
            server.send_signal(signal.SIGSTOP)
            try:
                await running.tells("timed out", "why", "sums", timeout_seconds=200)
                await more_records(table)
            finally:
                server.send_signal(signal.SIGCONT)
            await another_checkpoint(location)

            async def is_pruned() -> bool:
                return len(await names(location)) == 2

            await wait_until(is_pruned, "pruning", timeout_seconds=60)
            await restore_and_finish(running, table, location)


@pytest.mark.long
async def test_a_namespace_in_a_secured_cluster(tmp_path: Path) -> None:
    if reason := namespaces.why_not():
        pytest.skip(reason)
    with closing(sqlite3.connect(tmp_path / "sums.sqlite")) as table:
        table.execute("CREATE TABLE sums (part PRIMARY KEY, records, total, numbers)")
    environment = {
        "HOME": f"{tmp_path}",
        "ENDLESS_ENOUGH": f"{tmp_path}/enough",
        "SUM_OUTPUT": f"{tmp_path}/sums.sqlite",
        "COUNT_STATE": f"{tmp_path}/counts.sqlite",
    }
    with namespaces.network(2) as hosts, LocalCluster(tmp_path, environment) as cluster:
        pods, endpoint = Pods(cluster, hosts), f"{ROUTERS}:50051"
        allowed = f"{tmp_path}/{{namespace}}"
        await ready(pods.router(CONVEYOR_INSECURE="false", CONVEYOR_CHECKPOINTS__LOCATIONS=allowed))
        await pods.conveyor(0, endpoint, "login", "--data-dir", f"{tmp_path}/data-1")
        _, token = await pods.conveyor(
            0, endpoint, "token", "create", "--sidecar", "--namespace=shop"
        )
        for port, name in enumerate(("endless_source", "count_transform", "sum_sink"), 50051):
            pods.start(1, name, app(name), PORT=f"{port}")
        pods.sidecar(1, CONVEYOR_JOIN=token.strip(), NAMESPACE="shop")

        async def are_registered() -> bool:
            _, said = await pods.conveyor(0, endpoint, "get", "services", "-n", "shop")
            return all(name in said for name in ("endless", "count", "sums"))

        await wait_until(are_registered, "the services", timeout_seconds=60)
        for team in ("bank", "shop"):
            (tmp_path / team).mkdir()
            text = scheduled(f"every: 2s, to: {tmp_path}/{team}")
            (tmp_path / "p.yaml").write_text(text.replace("{name:", "{namespace: shop, name:"))
            _, said = await pods.conveyor(0, endpoint, "apply", "-f", f"{tmp_path}/p.yaml")
            assert ("do not allow checkpoints" in said) == (team == "bank"), said
        await another_checkpoint(f"{tmp_path}/shop")
        await asyncio.to_thread(assert_consistent, (await names(f"{tmp_path}/shop"))[0])
