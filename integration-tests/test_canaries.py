"""Canaries on real processes: bad ones are rolled back, and every record is written once."""

from __future__ import annotations

import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import Deployment, deployed

from conveyor_cli.processes import wait_until
from conveyor_grpc.errors import ControlError

pytestmark = [pytest.mark.asyncio, pytest.mark.long, pytest.mark.timeout(400)]

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {{name: {name}}}
spec:
  delivery: exactly-once
  stages:
    - {{id: numbers, source: numbers}}
    - {{id: scored, transform: scored, retry: {{attempts: 1}}, version: "", {scored}}}
    - {{id: out, sink: out, version: "", {out}}}
  edges:
    - {{from: numbers, to: scored, order: {order}}}
    - {{from: scored, to: out, order: {order}}}
"""
INVALID = 40


def manifest(
    name: str, order: str = "none", stage: str = "scored", rules: str = "maxSlowdown: 1000"
) -> str:
    keys = {"scored": "", "out": "", stage: f'canary: {{version: "2", share: 30%, {rules}}}'}
    return PIPELINE.format(name=name, order=order, **keys)


def query(directory: Path, statement: str, *values: str) -> list[tuple]:
    with closing(sqlite3.connect(directory / "out.sqlite", timeout=60)) as db:
        return db.execute(statement, values).fetchall()


def written(directory: Path, name: str) -> list[tuple[int, str]]:
    return query(
        directory, "SELECT n, version FROM written WHERE pipeline = ? ORDER BY rowid", name
    )


@asynccontextmanager
async def two_versions(directory: Path, routers: int = 1) -> AsyncIterator[Deployment]:
    query(directory, "CREATE TABLE written (pipeline, n, version)")
    environment = {"DIRECTORY": str(directory), "HEARTBEAT_INTERVAL_SECS": "1"}
    async with deployed(directory, routers=routers, environment=environment) as running:
        running.cluster.add_service("old", app("canary_services"), {})
        running.cluster.add_service(
            "new", app("canary_services"), {"CONVEYOR_SERVICE_VERSION": "2"}
        )
        running.cluster.start()
        await running.wait_for_services(5, timeout_seconds=120)
        yield running


async def reaches(running: Deployment, name: str, state: str) -> str:
    """Wait for a state of the pipeline's canary, and return its message."""
    seen: dict[str, str] = {}

    async def reached() -> bool:
        with suppress(ControlError):
            for stage in (await running.admin.pipeline_status(name)).stages:
                seen.update({o.state: o.message for o in stage.policies if o.policy == "canary"})
        return state in seen

    try:
        await wait_until(reached, f"the canary of {name} to be {state}", timeout_seconds=90)
    finally:
        print(name, seen)
    return seen[state]


async def finish(running: Deployment, directory: Path, *names: str, ordered: str = "") -> None:
    (directory / "enough").touch()
    for name in names:
        await running.wait_for_phase(name, "Completed", timeout_seconds=120)
        numbers = [number for number, _ in written(directory, name)]
        assert sorted([*numbers, INVALID]) == list(range(len(numbers) + 1)), name
        if name == ordered:
            assert sorted(numbers, key=lambda n: n % 20) == sorted(
                numbers, key=lambda n: (n % 20, n)
            )


async def test_bad_canaries_are_rolled_back_and_cost_no_record(tmp_path: Path) -> None:
    cases = {
        "raises": (manifest("raises"), "API_KEY"),
        "rejects": (manifest("rejects", "key"), "unknown currency"),
        "slow": (manifest("slow", rules=""), "maxSlowdown"),
        "sink": (manifest("sink", stage="out"), "DSN"),
    }
    async with two_versions(tmp_path) as running:
        for text, _ in cases.values():
            assert await running.apply_documents(text)
        for name, (_, reason) in cases.items():
            assert reason in await reaches(running, name, "rolled-back")
        await running.tells("rolled back", "why", "raises")
        await finish(running, tmp_path, *cases, ordered="rejects")
    assert {version for _, version in written(tmp_path, "rejects")} == {"", "2"}


async def test_verdicts_survive_a_failover_a_pause_and_an_apply(tmp_path: Path) -> None:
    texts = (
        manifest("raises"),
        manifest("good", "key", rules="duration: 2s, minRecords: 20, maxSlowdown: 1000"),
    )
    async with two_versions(tmp_path, routers=3) as running:
        for text in texts:
            assert await running.apply_documents(text)
        verdicts = {"raises": "rolled-back", "good": "promoted"}
        messages = [await reaches(running, *one) for one in verdicts.items()]
        for name in verdicts:
            assert (await running.said("pause", name))[0] == 0
            await running.wait_for_phase(name, "Stopped")
        before = len(written(tmp_path, "good"))
        (await running.leader()).kill()
        await running.leader()
        for name, text in zip(verdicts, texts, strict=True):
            assert (await running.said("resume", name))[0] == 0
            assert await running.apply_documents(text)
        await wait_until(
            lambda: len(written(tmp_path, "good")) > before + 40, "records", timeout_seconds=60
        )
        assert [await reaches(running, *one) for one in verdicts.items()] == messages
        await finish(running, tmp_path, *verdicts, ordered="good")
    assert {version for _, version in written(tmp_path, "good")[before:]} == {"2"}


async def test_a_canary_that_keeps_crashing_is_rolled_back(tmp_path: Path) -> None:
    async with two_versions(tmp_path) as running:
        assert await running.apply_documents(manifest("crashes", "key"))
        canary = running.cluster.processes["new"]
        for _ in range(2):
            await wait_until(lambda: not canary.running, "a crash", timeout_seconds=60)
            assert "gets no records" in await reaches(running, "crashes", "waiting")
            canary.start()
        assert "crashed 3 times" in await reaches(running, "crashes", "rolled-back")
        await finish(running, tmp_path, "crashes", ordered="crashes")


async def test_canaries_without_progress_and_a_manual_promotion(tmp_path: Path) -> None:
    rules = (
        "duration: 1s, minRecords: 5, maxSlowdown: 1000, maxErrorIncrease: 50%, promotion: manual"
    )
    async with two_versions(tmp_path) as running:
        for name in ("hangs", "busy"):
            assert await running.apply_documents(
                manifest(name).replace("retry: {attempts: 1}", "timeout: 3s")
            )
        assert await running.apply_documents(manifest("good", "key", rules=rules))
        await reaches(running, "good", "passed")
        adopted = PIPELINE.format(name="good", order="key", scored="", out="")
        assert await running.apply_documents(adopted.replace('version: ""', 'version: "2"', 1))
        await reaches(running, "hangs", "rolled-back")
        assert "stopped making progress" in await reaches(running, "busy", "rolled-back")
        await finish(running, tmp_path, "hangs", "busy", "good", ordered="good")
    assert {version for _, version in written(tmp_path, "good")[-40:]} == {"2"}


async def test_the_manifest_of_the_manual_can_be_planned(tmp_path: Path) -> None:
    page = (Path(__file__).parents[1] / "docs/canaries.md").read_text()
    (tmp_path / "shop.yaml").write_text(page.split("```yaml")[1].split("```")[0])
    async with deployed(tmp_path, routers=1) as running:
        await running.tells("10% to version '2'", "plan", "-f", str(tmp_path / "shop.yaml"))
