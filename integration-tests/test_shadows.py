"""Shadows on real processes: differences are found, and the pipeline's output never changes."""

from __future__ import annotations

import contextlib
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from harness import namespaces
from harness.apps import app
from harness.deployment import Deployment, deployed
from harness.pods import ROUTERS, Pods, ready

from conveyor_cli.processes import LocalCluster, wait_until

pytestmark = pytest.mark.asyncio

BUGS = {"config": {"bugs": "${file:password}"}}
WRITTEN = [(number, 10.0) for number in range(200) if number not in (3, 4, 6)]


@contextlib.asynccontextmanager
async def started(directory: Path) -> AsyncIterator[Deployment]:
    """Run each version beside its own sidecar. Only the shadow's has the secret."""
    secrets = directory / "secrets"
    secrets.mkdir()
    (secrets / "password").write_text("correct-horse")
    environment = {"SHADOW_DIRECTORY": str(directory), "HEARTBEAT_INTERVAL_SECS": "1"}
    async with deployed(directory, routers=1, environment=environment) as running:
        running.cluster.add_service("stable", app("shadowed_services", "1"))
        own = {"CONVEYOR_SECRETS_DIR": str(secrets)}
        running.cluster.add_service("shadow", app("shadowed_services", "2"), own)
        running.cluster.start()
        await running.wait_for_services(9)
        yield running


def manifest(
    name: str,
    shadow: dict[str, Any],
    *,
    gated: bool = False,
    namespace: str = "default",
    **stage: str,
) -> str:
    source = "tables" if stage.get("transform") == "price-tables" else "orders"
    versions = {"version": "1", "shadow": {"version": "2", **shadow}}
    stages = [
        {"id": "read", "source": source, "config": {"gate": "yes"} if gated else {}},
        {"id": "price", "transform": "price", **versions, **stage},
        {"id": "write", "sink": "write", "config": {"file": f"{name}.jsonl"}},
    ]
    body = {"metadata": {"name": name, "namespace": namespace}, "spec": {"stages": stages}}
    return json.dumps({"apiVersion": "conveyor/v1", "kind": "Pipeline", **body})


async def apply(running: Deployment, name: str, shadow: dict[str, Any], **options: Any) -> None:
    assert await running.apply_documents(manifest(name, shadow, **options))


async def compared(running: Deployment, name: str, *options: str) -> tuple[int, dict[str, Any]]:
    """Check the real output of a pipeline, and return the exit code and result of `compare`."""
    await running.wait_for_phase(name, "Completed")
    lines = (running.cluster.directory / f"{name}.jsonl").read_text().splitlines()
    assert sorted((row["id"], float(row["total"])) for row in map(json.loads, lines)) == WRITTEN
    code, output = await running.said("compare", name, "-o", "json", "--timeout=60", *options)
    found = json.loads(output)
    assert found["compared"] + sum(found["not_compared"].values()) == 200
    return code, found


def differences(record: dict[str, Any]) -> list[tuple[str | None, ...]]:
    return [tuple(one.values()) for one in record["differences"]]


@pytest.mark.long
async def test_differences_are_listed_by_record_and_field(tmp_path: Path) -> None:
    async with started(tmp_path) as running:
        await apply(running, "same", {"share": "25%"})
        await apply(running, "bugs", BUGS)
        await apply(running, "tables", BUGS, transform="price-tables")

        code, found = await compared(running, "same")
        assert (code, found["equal"], found["not_compared"]["not_sampled"]) == (0, 50, 150)

        code, found = await compared(running, "bugs")
        assert (code, found["equal"], found["different"]) == (6, 196, 4)
        assert {one["offset"]: differences(one) for one in found["records"]} == {
            4: [("", "@outcome", "rejected", "emitted"), ("", "@error", "no price", None)],
            5: [
                ("", "@outcome", "emitted", "failed"),
                ("", "@error", None, "ValueError: cannot log in with ${file:password}"),
            ],
            7: [("", "@outcome", "emitted", "filtered")],
            108: [("", "total", '"10.00"', '"9.99"')],
        }
        _, output = await running.said("compare", "bugs/price", "--mask", "total")
        assert f"Record {found['records'][0]['id']} (read, partition 0, offset" in output
        assert "9.99" not in output
        audit = running.cluster.processes["stable-sidecar"].log.read_text()
        assert "default/bugs/price, mismatches 1-4" in audit

        code, found = await compared(running, "tables")
        assert (code, found["equal"], found["different"]) == (6, 196, 4)
        first, second = map(differences, sorted(found["records"], key=lambda one: one["offset"]))
        assert first[:2] == [
            ("input row 4", "@outcome", "rejected", "accepted"),
            ("input row 5", "@outcome", "accepted", "rejected"),
        ]
        assert [one[0] for one in first[2:]] == ["id=5", "id=7", "id=4"]
        assert second == [("id=108", "total", '"10.00"', '"9.99"')]


@pytest.mark.long
async def test_a_shadow_that_cannot_run_is_reported_and_changes_nothing(tmp_path: Path) -> None:
    async with started(tmp_path) as running:
        await apply(running, "absent", {"version": "3"})
        code, found = await compared(running, "absent")
        assert (code, found["not_compared"]["no_instance"]) == (4, 200)
        assert "version '3' of price has no healthy instance; start it" in found["problems"][0]

        await apply(running, "state", {}, transform="stateful", gated=True)
        await running.tells("keeps state or uses a database", "why", "state")
        await running.tells("100: dropped, because the shadow had no usable", "compare", "state")
        assert [one.name for one in tmp_path.glob("stateful-*")] == ["stateful-1"]

        await apply(running, "hung", {"config": {"hang": "yes"}}, timeout="10m")
        code, found = await compared(running, "hung", "--timeout=5")
        assert (code, found["not_compared"]["in_flight"]) == (4, 200)

        shadow = running.cluster.processes["shadow"]
        shadow.kill()
        code, found = await compared(running, "hung")
        assert (code, found["compared"], found["not_compared"]["in_flight"]) == (4, 0, 0)
        assert found["not_compared"]["failed"]


@pytest.mark.long
async def test_results_survive_a_pause_and_the_loss_of_the_shadows_sidecar(tmp_path: Path) -> None:
    async with started(tmp_path) as running:
        await apply(running, "same", {}, gated=True)
        await apply(running, "bugs", BUGS, gated=True)
        await running.tells("100 equal", "compare", "same")
        await running.tells("outputs are not identical", "why", "bugs")
        assert "mismatched" not in (await running.said("status", "same"))[1]
        await running.conveyor("pause", "same")
        await running.conveyor("resume", "same")
        running.cluster.processes["shadow-sidecar"].kill()
        (tmp_path / "gate").touch()
        code, found = await compared(running, "same", "--min-coverage=90")
        assert (code, found["equal"], found["coverage"]) == (4, 100, 0.5)


@pytest.mark.long
async def test_namespaces_in_a_secured_cluster(tmp_path: Path) -> None:
    """Version 2 shares the stable version's pod, 3 has its own, and 4 is in another namespace."""
    if reason := namespaces.why_not():
        pytest.skip(reason)
    environment = {"HOME": str(tmp_path), "SHADOW_DIRECTORY": str(tmp_path)}
    with namespaces.network(4) as hosts, LocalCluster(tmp_path, environment) as cluster:
        pods = Pods(cluster, hosts)

        async def conveyor(*arguments: str) -> str:
            return (await pods.conveyor(0, f"{ROUTERS}:50051", *arguments))[1]

        async def tells(words: str, *arguments: str, times: int = 1) -> None:
            async def told() -> bool:
                return (await conveyor(*arguments)).count(words) >= times

            await wait_until(told, words, timeout_seconds=60)

        await ready(pods.router(CONVEYOR_INSECURE="false"))
        await conveyor("login", "--data-dir", f"{tmp_path}/data-1")
        for pod, team, versions in ((1, "shop", "12"), (2, "shop", "3"), (3, "bank", "4")):
            token = await conveyor("token", "create", "--sidecar", f"--namespace={team}")
            pods.sidecar(pod, CONVEYOR_JOIN=token.strip(), NAMESPACE=team)
            for port, version in enumerate(versions, 50055):
                pods.start(pod, f"v{version}", app("shadowed_services", version), PORT=str(port))
        await tells("/stateful", "get", "services", "-n", "shop", times=3)
        await tells("/stateful", "get", "services", "-n", "bank")
        for version in "234":
            shadow = {"version": version, "config": {"bugs": "yes"}}
            (tmp_path / "p.yaml").write_text(manifest(f"p{version}", shadow, namespace="shop"))
            await conveyor("apply", "-f", f"{tmp_path}/p.yaml")
            words = "200: dropped" if version == "4" else "196 equal, 4 different"
            await tells(words, "compare", f"shop/p{version}/price")
