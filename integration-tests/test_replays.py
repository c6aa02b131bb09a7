"""Each record has one effect through replays and redrives, and deduplication records stay few."""

from __future__ import annotations

import json
import sqlite3
from contextlib import asynccontextmanager, closing

import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import wait_until

pytestmark = pytest.mark.asyncio

SERVICES = 11
BUGGY_STAGES = ("checked", "counted", "rows")


def pipeline(name, stages, delivery="exactly-once"):
    document = {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": {"name": name}}
    return json.dumps({**document, "spec": {"delivery": delivery, "stages": stages}})


def with_bug(stage):
    kinds = {"numbers": "source", "checked": "transform", "counted": "transform", "rows": "sink"}
    stages = [{"id": name, kind: name} for name, kind in kinds.items()]
    next(one for one in stages if one["id"] == stage)["config"] = {"bug": "yes"}
    return pipeline(stage, stages)


@asynccontextmanager
async def services(tmp_path, **variables):
    environment = {"WORK": str(tmp_path), "HEARTBEAT_INTERVAL_SECS": "1", **variables}
    async with deployed(tmp_path, routers=1, environment=environment) as running:
        running.cluster.add_service("app", app("replayed_services"))
        running.cluster.start()
        await running.wait_for_services(SERVICES)
        yield running


def kill_and_fix(running, tmp_path):
    processes = [running.cluster.processes[name] for name in ("app-sidecar", "app")]
    for process in processes:
        process.kill()
    (tmp_path / "fixed").touch()
    for process in processes:
        process.start()


def query(tmp_path, statement, *values):
    with closing(sqlite3.connect(tmp_path / "out.sqlite", timeout=30)) as connection:
        return connection.execute(statement, values).fetchall()


async def dead_letters(running, name):
    _, listed = await running.said("dlq", "ls", name, "-o", "json")
    groups = json.loads(listed)["groups"] if listed.startswith("{") else []
    return sum(group["letters"] for group in groups)


@pytest.mark.long
async def test_a_redrive_after_a_successful_replay_changes_nothing(tmp_path):
    """The bug is in a stateless transform, in a stateful one, or in the sink."""
    async with services(tmp_path) as running:
        await running.apply("\n---\n".join(map(with_bug, BUGGY_STAGES)))

        async def nine_each():
            return [await dead_letters(running, name) for name in BUGGY_STAGES] == [9, 9, 9]

        await wait_until(nine_each, "nine dead letters in each pipeline", timeout_seconds=60)
        kill_and_fix(running, tmp_path)
        for name in BUGGY_STAGES:
            await running.wait_for_phase(name, "Completed", timeout_seconds=60)
        for name in BUGGY_STAGES:
            assert await dead_letters(running, name) == 9
            assert (await running.said("dlq", "redrive", name))[0] == 0
            assert await dead_letters(running, name) == 0
            found = query(
                tmp_path, "SELECT number, rank FROM rows WHERE pipeline LIKE ?", f"%{name}"
            )
            numbers, ranks = map(sorted, zip(*found, strict=True))
            assert (numbers, ranks) == ([*range(10)], [*range(1, 11)]), name


async def test_a_stateful_filter_loses_nothing_without_stable_offsets(tmp_path):
    users = [f"user-{number}" for number in range(3)]
    welcomed = tmp_path / "welcomed.txt"
    stages = [{"id": "in", "source": "signups"}, {"id": "once", "transform": "once"}]
    manifest = pipeline("welcome", [*stages, {"id": "out", "sink": "welcome"}], "at-least-once")
    async with services(tmp_path) as running:
        await running.apply(manifest)
        await wait_until(lambda: len([*tmp_path.glob("waiting-*")]) == 3, "records at the sink")
        kill_and_fix(running, tmp_path)
        await wait_until(
            lambda: welcomed.exists() and sorted(welcomed.read_text().split()) == users,
            "every user to be welcomed",
            timeout_seconds=60,
        )


@pytest.mark.long
@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    ("files", "lines"), [(80, 100), pytest.param(10_000, 3, marks=pytest.mark.long)]
)
async def test_finished_partitions_leave_a_few_numbers_each(tmp_path, files, lines):
    stages = [
        {"id": "in", "source": "files"},
        {"id": "split", "transform": "split", "config": {"lines": str(lines)}},
    ]
    sinks = ("lines", "objects")
    manifests = [pipeline(name, [*stages, {"id": "out", "sink": name}]) for name in sinks]
    async with services(tmp_path, FILES=str(files)) as running:
        await running.apply("\n---\n".join(manifests))
        for name in sinks:
            await running.wait_for_phase(name, "Completed", timeout_seconds=300)

        def stored_runs():
            manifest = json.loads((tmp_path / "objects/_conveyor/manifest").read_bytes())
            ((rows,),) = query(tmp_path, "SELECT count(*) FROM conveyor_written")
            return max(rows, sum(map(len, manifest["written"].values())))

        await wait_until(lambda: stored_runs() <= files + 8, "one run for each partition")
    assert query(tmp_path, "SELECT count(*), count(DISTINCT line) FROM lines") == [
        (files * lines,) * 2
    ]
    written = "".join(path.read_text() for path in tmp_path.glob("objects/*.txt")).split()
    assert len(written) == len(set(written)) == files * lines
