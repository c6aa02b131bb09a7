"""A checkpoint saves and restores a pipeline's positions and its transforms' state."""

from __future__ import annotations

import asyncio
import json
import re
import shlex
import signal
import sqlite3
import sys
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from harness.apps import app
from harness.counting import (
    PIPELINE,
    RECORDS_BETWEEN,
    STAGES,
    assert_once,
    counting,
    more_records,
    offsets_of,
    to_the_end,
)
from harness.deployment import Deployment
from harness.servers.minio import CREDENTIALS, REGION, MinioServer

from conveyor_cli.processes import LocalProcess, wait_until

pytestmark = pytest.mark.asyncio

SHORT_PAUSE = """
import sys
from conveyor_operations.checkpoints import reports
from conveyor_operations.checkpoints import pause
from conveyor_cli.main import main
pause.PAUSE_S = 5
reports.SLOW_S = 1
main()
"""


def command_line(running: Deployment, *words: str) -> list[str]:
    """Return a `conveyor` command line with shorter timeouts."""
    return [sys.executable, "-c", SHORT_PAUSE, "--endpoint", running.cluster.endpoints, *words]


async def killed_while_it_rests(running: Deployment, *words: str) -> None:
    """Start a checkpoint, and kill the command once it has paused the pipeline."""
    command = await asyncio.create_subprocess_exec(*command_line(running, *words))
    while (await running.admin.pipeline_status("sums")).summary.enabled:
        assert command.returncode is None, "it has ended before it was seen to rest"
        await asyncio.sleep(0.02)
    command.kill()
    await command.wait()


@pytest.mark.long
async def test_a_pipeline_goes_back_to_a_checkpoint(tmp_path: Path) -> None:
    """A restore resets the state and offsets, and removes a stage that was added later."""
    saved = tmp_path / "saved"
    async with counting(tmp_path) as (running, table):
        await running.apply(PIPELINE.replace("label, ", ""))
        await more_records(table)
        await running.conveyor("checkpoint", "trigger", "sums", "--to", f"{saved}/")
        await more_records(table)
        await killed_while_it_rests(
            running, "checkpoint", "trigger", "sums", "--to", f"{tmp_path}/killed.checkpoint"
        )
        await more_records(table)
        trigger = ["checkpoint", "trigger", "sums", "--to", f"{saved}", "--keep", "1"]
        told = json.loads(await running.conveyor(*trigger, "-o", "json"))
        assert [one["stage"] for one in told["stages"]] == ["count"]
        assert told["new_bytes"] < told["size"] / 4, "the first one is not written again"
        _, listed = await running.said("checkpoint", "ls", f"{saved}", "-o", "json")
        assert [one["name"] for one in json.loads(listed)["items"]] == [told["name"]]
        _, described = await running.said("checkpoint", "describe", told["name"], "-o", "json")
        assert json.loads(described).items() <= told.items()
        await running.tells(f"the last checkpoint was stored in {saved} ", "why", "sums")
        await running.conveyor("pause", "sums")
        await running.wait_for_phase("sums", "Stopped")
        await running.apply(PIPELINE)
        await more_records(table)
        await running.conveyor("pause", "sums")
        await running.wait_for_phase("sums", "Stopped")
        with table:  # The operator must remove what sinks have written.
            table.execute("DELETE FROM sums")
        told_so = await running.conveyor("checkpoint", "restore", told["name"], "--document")
        assert "stays paused" in told_so
        assert re.search(r"count: state restored; \d entr(y|ies) had changed", told_so)
        status = json.loads(await running.conveyor("status", "sums", "-o", "json"))
        stages = [one["stage"] for one in status["pipelines"][0]["stages"]]
        assert stages == ["endless", "count", "sums"]
        await running.conveyor("resume", "sums")
        await more_records(table)
        ends = await to_the_end(running, tmp_path)
        elsewhere = {"COUNT_STATE": str(tmp_path / "others.sqlite")}
        running.cluster.add_service("count-2", app(STAGES["count"]), elsewhere)
        running.cluster.start()
        await running.tells("transform count: its 2 instances use 2 databases", "doctor")
    assert_once(table, offsets_of(told), ends)


@pytest.mark.long
async def test_no_checkpoint_counts_records_twice_after_a_crash(tmp_path: Path) -> None:
    """A checkpoint waits until the positions have caught up with the state after a crash.

    During a router outage, records flow but positions are not committed. If the source's sidecar
    then dies, the state already includes records that will be read again.
    """
    async with counting(tmp_path) as (running, table):

        def count() -> int:
            return sum(row[0] for row in table.execute("SELECT records FROM sums"))

        await running.apply(PIPELINE)
        await wait_until(lambda: count() > 0, "records", timeout_seconds=60)
        (router,) = running.routers
        router.pause()
        due = count() + 6 * RECORDS_BETWEEN
        await wait_until(lambda: count() > due, "records without routers", timeout_seconds=60)
        for name in ("endless", "endless-sidecar"):
            running.cluster.processes[name].kill()
        router.resume()
        source = running.cluster.processes["endless"]
        source.environment = {**source.environment, "ENDLESS_PAUSE_S": "0.4"}
        for name in ("endless", "endless-sidecar"):
            running.cluster.processes[name].start()
        told = await running.tells(
            "2 positions", "checkpoint", "trigger", "sums", "--to", f"{tmp_path}/saved/"
        )
        assert "to catch up after a crash" in told
        (tmp_path / "enough").touch()
        await running.wait_for_phase("sums", "Completed", timeout_seconds=90)


async def with_more_transforms(running: Deployment, table: sqlite3.Connection) -> None:
    """Run the pipeline with only `count`, and register the transforms of later versions."""
    running.cluster.add_service("added", app("added_transforms"))
    running.cluster.start()
    await running.wait_for_services(len(STAGES) + 3)
    await running.apply(PIPELINE.replace("label, ", ""))
    await more_records(table)


def switch_to(folder: Path, steps: str, watch: str = "4s") -> list[str]:
    """Return the arguments that switch to a version with these steps."""
    path = folder / "new.yaml"
    path.write_text(PIPELINE.replace("label, count", steps))
    return ["switch", "-f", f"{path}", "--to", f"{folder}/savepoints", "--watch", watch]


async def stages_of(running: Deployment) -> list[str]:
    """The transforms of the pipeline."""
    return [one.stage for one in (await running.admin.pipeline_status("sums")).stages][1:-1]


def data_in(said: str) -> dict[str, Any]:
    """Return the JSON at the start of a command's output."""
    found: dict[str, Any] = json.JSONDecoder().raw_decode(said)[0]
    return found


@pytest.mark.long
@pytest.mark.timeout(400)
async def test_a_version_that_does_not_run_is_taken_back(tmp_path: Path) -> None:
    """A version that is pending, dead-letters or stalls is rolled back without loss or duplicates.

    The state that `tally` built in those versions is discarded.
    """
    async with counting(tmp_path) as (running, table):
        await with_more_transforms(running, table)
        for last, reason in (
            ("absent", "is pending"),
            ("picky", "were dead-lettered"),
            ("stuck", "the warehouse is closed"),
        ):
            words = switch_to(tmp_path, f"count, tally, {last}")
            code, said = await running.said(*words)
            assert (code, reason in said, "is running on the old version" in said) == (
                1,
                True,
                True,
            ), said
            is_whole = bool(re.search(r"count: restored \d+ state entries", said))
            assert is_whole == (last == "stuck"), "records in flight force a full restore"
            assert await stages_of(running) == ["count"]
            await more_records(table)
        told = data_in(await running.conveyor(*switch_to(tmp_path, "count, tally"), "-o", "json"))
        assert (told["outcome"], await stages_of(running)) == ("switched", ["count", "tally"])
        ends = await to_the_end(running, tmp_path)
        assert_once(table, {}, ends)
        saved = data_in(
            await running.conveyor("checkpoint", "describe", told["savepoint"], "-o", "json")
        )
        with closing(sqlite3.connect(tmp_path / "tally.sqlite", timeout=30)) as state:
            since = f"{sum(ends.values()) - sum(offsets_of(saved).values())}"
            counted = "SELECT value FROM conveyor_state WHERE name = 'tally'"
            await wait_until(lambda: state.execute(counted).fetchall() == [(since,)], since)


@pytest.mark.long
@pytest.mark.timeout(400)
async def test_a_switch_may_be_killed_and_its_savepoint_outlives_it(tmp_path: Path) -> None:
    """A switch can be killed at any phase, and its savepoint restores into the new version.

    If it is killed while the pipeline is paused, the old version resumes. If it is killed later,
    the new version keeps running. If it is killed during a rollback, it has printed the command
    that completes it.
    """

    async def killed_at(line: str, *words: str) -> str:
        process = LocalProcess("switch", command_line(running, *words), tmp_path / f"{line}.log")
        process.start()
        try:
            await wait_until(
                lambda: line in process.tail(), line, timeout_seconds=60, needs=[process]
            )
        finally:
            process.kill()
        return re.findall("`conveyor (checkpoint restore [^`]*)`", process.tail())[-1]

    async with counting(tmp_path) as (running, table):
        await with_more_transforms(running, table)
        await killed_while_it_rests(running, *switch_to(tmp_path, "tally, count"))
        await more_records(table)
        assert await stages_of(running) == ["count"]

        way_back = await killed_at("rolling back", *switch_to(tmp_path, "count, absent"))
        await running.conveyor(*shlex.split(way_back))
        await running.conveyor("resume", "sums")
        await more_records(table)
        assert await stages_of(running) == ["count"]

        way_back = await killed_at("watching it for", *switch_to(tmp_path, "tally, count", "1m"))
        await more_records(table)
        assert await stages_of(running) == ["tally", "count"]
        assert "already has this version" in await running.conveyor(
            *switch_to(tmp_path, "tally, count")
        )

        savepoint = shlex.split(way_back)[2]
        await running.conveyor("pause", "sums")
        await running.wait_for_phase("sums", "Stopped")
        with table:
            table.execute("DELETE FROM sums")
        await running.conveyor("checkpoint", "restore", savepoint)
        await running.conveyor("resume", "sums")
        await more_records(table)
        assert await stages_of(running) == ["tally", "count"]
        saved = data_in(await running.conveyor("checkpoint", "describe", savepoint, "-o", "json"))
        assert_once(table, offsets_of(saved), await to_the_end(running, tmp_path))

        await applied_with_reset(running, tmp_path, PIPELINE.replace("label, count", "tally"))
        refused = await running.conveyor("checkpoint", "restore", savepoint, expect=1)
        assert "--without STAGE" in refused
        await running.conveyor("checkpoint", "restore", savepoint, "--without", "count")


@pytest.mark.long
@pytest.mark.servers
@pytest.mark.timeout(400)
async def test_a_store_that_is_missing_or_slow_stops_checkpoints_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    """A missing or frozen S3 server stops only checkpoints, and `why` and `status` report it."""
    keys = {**CREDENTIALS, "AWS_REGION": REGION}
    for name, value in keys.items():
        monkeypatch.setenv(name, value)
    async with counting(tmp_path) as (running, table):
        await running.apply(PIPELINE.replace("label, ", ""))
        await more_records(table)
        server = MinioServer(tmp_path)
        request.addfinalizer(server.stop)
        url = f"s3://kept/prod?endpoint={server.endpoint}"
        version = (await running.admin.pipeline_status("sums")).version
        often = "--to", url, "--every", "2s", "--keep", "2"
        command = command_line(running, "checkpoint", "trigger", "sums", *often)
        taking = running.cluster.add("checkpoints", command, keys)
        taking.start()
        await running.tells("cannot store a checkpoint in s3://kept/prod (", "why", "sums")
        await running.tells("cannot store a checkpoint in s3://kept/prod (", "status")
        await more_records(table)
        assert (await running.admin.pipeline_status("sums")).version == version, "it never rested"

        await asyncio.to_thread(server.start)
        await asyncio.to_thread(server.make_bucket, "kept")
        said = await running.tells(
            "the last checkpoint was stored in s3://kept/prod", "why", "sums"
        )
        assert "cannot store a checkpoint" not in said

        server.send_signal(signal.SIGSTOP)
        await running.tells("s3://kept/prod is slow", "why", "sums")
        await more_records(table)
        server.send_signal(signal.SIGCONT)
        assert "s3://kept/prod is slow" in taking.log.read_text()
        stored = taking.log.read_text().count("was paused for")
        await wait_until(
            lambda: taking.log.read_text().count("was paused for") > stored + 1,
            "more",
            timeout_seconds=60,
        )
        taking.stop()
        status = data_in(await running.conveyor("status", "sums", "-o", "json"))
        (report,) = status["pipelines"][0]["checkpoints"]
        assert (report["place"], report["failure"], report["every_s"]) == (
            "s3://kept/prod",
            None,
            None,
        )

        listed = data_in(await running.conveyor("checkpoint", "ls", url, "-o", "json"))["items"]
        name = listed[1]["name"]
        saved = data_in(await running.conveyor("checkpoint", "describe", name, "-o", "json"))
        await running.conveyor("pause", "sums")
        await running.wait_for_phase("sums", "Stopped")
        with table:
            table.execute("DELETE FROM sums")
        said = await running.conveyor("checkpoint", "restore", name)
        assert re.search(r"count: restored 5\d\d state entries", said)
        await running.conveyor("resume", "sums")
        await more_records(table)
        assert_once(table, offsets_of(saved), await to_the_end(running, tmp_path))


def with_stages(**changed: dict[str, str]) -> str:
    """Return `PIPELINE` without `label`, with overrides for the named stages."""
    kinds = {"endless": "source", "count": "transform", "sums": "sink"}
    stages = [{"id": name, kind: name, **changed.get(name, {})} for name, kind in kinds.items()]
    edges = [{"from": one["id"], "to": other["id"]} for one, other in pairwise(stages)]
    spec = {"delivery": "exactly-once", "stages": stages, "edges": edges}
    return PIPELINE.partition("spec:")[0] + f"spec: {json.dumps(spec)}\n"


async def applied_with_reset(running: Deployment, folder: Path, manifest: str) -> None:
    """Apply a manifest that loses state or positions."""
    (folder / "reset.yaml").write_text(manifest)
    await running.conveyor("apply", "-f", f"{folder}/reset.yaml", "--allow-reset")


async def switched_to(
    running: Deployment, folder: Path, manifest: str, *options: str
) -> tuple[int, str]:
    """Switch to a manifest, and return the exit code and output."""
    words = switch_to(folder, "", "2s")
    (folder / "new.yaml").write_text(manifest)
    return await running.said(*words, *options)


async def paused(running: Deployment) -> None:
    """Pause the pipeline and wait until it has drained."""
    await running.conveyor("pause", "sums")
    await running.wait_for_phase("sums", "Stopped")


async def saved_in(running: Deployment, folder: Path) -> dict[str, Any]:
    """Take a checkpoint, and return its JSON description."""
    words = "checkpoint", "trigger", "sums", "--to", f"{folder}/saved/", "-o", "json"
    return data_in(await running.conveyor(*words))


@pytest.mark.long
async def test_a_source_that_was_taken_back_begins_anew(tmp_path: Path) -> None:
    """Records read by a rolled-back version of a source are read again by the next version."""
    renamed = with_stages(endless={"id": "renamed"})
    async with counting(tmp_path) as (running, table):
        await running.apply(with_stages())
        await more_records(table)
        saved = await saved_in(running, tmp_path)
        code, said = await switched_to(running, tmp_path, renamed)
        assert (code, "--allow-reset" in said) == (1, True), said
        code, said = await switched_to(running, tmp_path, renamed, "--allow-reset")
        assert code == 0, said
        await more_records(table)
        await paused(running)
        await running.conveyor("checkpoint", "restore", saved["name"], "--document")
        with table:
            table.execute("DELETE FROM sums")
        await applied_with_reset(running, tmp_path, renamed)
        await more_records(table)
        ends = await to_the_end(running, tmp_path)
    assert dict(table.execute("SELECT part, records FROM sums")) == ends


async def with_next_version(running: Deployment, table: sqlite3.Connection, state: Path) -> None:
    """Run the pipeline, and register `recount` with its state in the given file."""
    running.cluster.add_service("next", app("next_version"), {"COUNT_STATE": f"{state}"})
    running.cluster.start()
    await running.wait_for_services(len(STAGES) + 2)
    await running.apply(with_stages())
    await more_records(table)


async def database_of(running: Deployment, stage: str) -> str:
    """Return the database name that the routers have recorded for a stage."""
    status = await running.admin.pipeline_status("sums")
    return next(one.database for one in status.stages if one.stage == stage)


@pytest.mark.long
async def test_a_restore_that_is_refused_empties_no_state(tmp_path: Path) -> None:
    """A restore that is rejected because the stage's old service is gone keeps the state."""
    async with counting(tmp_path) as (running, table):
        await with_next_version(running, table, tmp_path / "counts.sqlite")
        await paused(running)
        saved = await saved_in(running, tmp_path)
        for name in ("count-sidecar", "count"):
            await asyncio.to_thread(running.cluster.processes[name].stop)
        renamed = with_stages(count={"transform": "recount"})
        await running.apply(renamed)
        await more_records(table)
        code, said = await running.said("checkpoint", "restore", saved["name"], "--document")
        assert (code != 0, "state for count may remain" in said) == (True, True), said
        await running.apply(renamed)
        await more_records(table)
        assert_once(table, {}, await to_the_end(running, tmp_path))


@pytest.mark.long
@pytest.mark.parametrize(("state", "code"), [("counts.sqlite", 0), ("other.sqlite", 1)])
async def test_a_renamed_service_needs_the_same_database(
    tmp_path: Path, state: str, code: int
) -> None:
    """A switch to a service with another database is rejected before the pipeline pauses."""
    async with counting(tmp_path) as (running, table):
        await with_next_version(running, table, tmp_path / state)
        renamed = with_stages(count={"transform": "recount"})
        ended, said = await switched_to(running, tmp_path, renamed)
        assert (ended, "would lose its state" in said) == (code, bool(code)), said
        assert (tmp_path / "savepoints").exists() == (not code)
        assert_once(table, {}, await to_the_end(running, tmp_path))


@pytest.mark.long
async def test_a_restore_moves_a_state_off_an_abandoned_database(tmp_path: Path) -> None:
    """A restore moves state off an abandoned database, and rejects two copies of one database."""
    async with counting(tmp_path) as (running, table):
        await running.apply(with_stages())
        await more_records(table)
        await paused(running)
        saved = await saved_in(running, tmp_path)
        with (
            closing(sqlite3.connect(tmp_path / "counts.sqlite", timeout=30)) as state,
            closing(sqlite3.connect(tmp_path / "copy.sqlite")) as copy,
        ):
            state.backup(copy)
        for name in ("copy", "new"):
            elsewhere = {"COUNT_STATE": f"{tmp_path}/{name}.sqlite"}
            running.cluster.add_service(name, app(STAGES["count"]), elsewhere)
        running.cluster.start()
        await running.wait_for_services(len(STAGES) + 2)
        refused = await running.conveyor("checkpoint", "restore", saved["name"], expect=1)
        assert "2 copies of the database" in refused
        moved = with_stages(count={"abandonDatabase": await database_of(running, "count")})
        await running.apply(moved.replace("spec: {", 'spec: {"enabled": false, '))
        await running.conveyor("checkpoint", "restore", saved["name"])
        await running.conveyor("resume", "sums")
        await more_records(table)
        assert_once(table, {}, await to_the_end(running, tmp_path))


@pytest.mark.long
async def test_going_back_says_that_a_moved_sink_waits(tmp_path: Path) -> None:
    """Following the rollback's advice for a moved sink loses and duplicates no record."""
    async with counting(tmp_path) as (running, table):
        await with_next_version(running, table, tmp_path / "other.sqlite")
        sink = {"sink": "elsewhere", "abandonDatabase": await database_of(running, "sums")}
        moved = with_stages(sums=sink).replace(
            '"elsewhere"', '"elsewhere", "retry": {"attempts": 1}'
        )
        code, said = await switched_to(running, tmp_path, moved)
        assert (code, "the old version, but is not running" in said) == (1, True), said
        await running.apply(
            with_stages(sums={"abandonDatabase": await database_of(running, "sums")})
        )
        await more_records(table)
        assert_once(table, {}, await to_the_end(running, tmp_path))
