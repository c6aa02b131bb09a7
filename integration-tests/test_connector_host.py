"""Connector stages run on a real router, sidecar and host, through kills and secret changes."""

from __future__ import annotations

import json
import os
import re
import signal
import tempfile
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest
import pytest_asyncio
from aiohttp import ClientError, request, web
from harness.deployment import Deployment, deployed

from conveyor_cli.processes import children_of, free_ports, program, wait_until
from conveyor_connectors.catalog import Catalog
from conveyor_connectors.host.policy_file import load_policy

PAGE = Path(__file__).parents[1] / "docs" / "connector-hosts.md"
POLICY = """
connectors: ["*"]
write: ["{directory}/allowed"]
connect: ["localhost:*"]
listen: ["localhost:*"]
"""
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: orders}
spec:
  stages:
    - {id: orders, source: connector/generate, config: SOURCE}
    - {id: ids, transform: connector/map, config: {steps: [{select: [id]}]}}
    - {id: out, SINK}
"""
CONNECTION = """
apiVersion: conveyor/v1
kind: Sink
metadata: {name: warehouse}
spec: {connector: stdout, match: {labels: {zone: moon}}}
"""
WRONG, RIGHT, NEXT = "marked-wrong-4711", "marked-right-0815", "marked-next-1234"


def pipeline(source: str, sink: str = "sink: connector/stdout") -> str:
    return PIPELINE.replace("SOURCE", source).replace("SINK", sink)


class Site:
    """A router, and a sidecar with its connector host."""

    def __init__(self, deployment: Deployment, sockets: str) -> None:
        self.deployment = deployment
        cluster = deployment.cluster
        self.directory = directory = cluster.directory
        (directory / "secrets").mkdir()
        (directory / "policy.yaml").write_text(POLICY.format(directory=directory))
        shared = {"CONVEYOR_DISCOVERY__SOCKETS": sockets}
        port, unused = free_ports(2)
        own = {"CONVEYOR_SECRETS_DIR": str(directory / "secrets")}
        self.sidecar = cluster.add_sidecar("sidecar", port, [unused], shared | own)
        options = [f"--policy={directory}/policy.yaml", f"--state={directory}/state"]
        self.host = cluster.add("host", [program("conveyor-connectors"), *options], shared)
        cluster.start()

    def printed(self) -> list[int]:
        """Return the IDs that the `stdout` sink has printed."""
        lines = re.findall(r'^\{"id":\d+\}$', self.host.log.read_text(), re.MULTILINE)
        return [json.loads(line)["id"] for line in lines]

    async def flows(self) -> None:
        """Wait for records beyond those printed so far."""
        goal = max(self.printed(), default=0) + 20
        await wait_until(
            lambda: max(self.printed(), default=0) >= goal,
            f"record {goal}",
            timeout_seconds=60,
            needs=[self.host, self.sidecar],
        )

    def set_secret(self, value: str) -> None:
        (self.directory / "new-secret").write_text(value)
        (self.directory / "new-secret").replace(self.directory / "secrets" / "token")

    async def check(self, manifest: str) -> tuple[int, str]:
        (self.directory / "checked.yaml").write_text(manifest)
        return await self.deployment.said("connectors", "check", f"-f{self.directory}/checked.yaml")


@pytest_asyncio.fixture
async def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Site]:
    monkeypatch.setenv("CONVEYOR_LOCAL_TOKEN", "t" * 32)
    with tempfile.TemporaryDirectory() as sockets:
        async with deployed(tmp_path, routers=1) as deployment:
            yield Site(deployment, sockets)


def test_the_policy_on_the_page_is_valid(tmp_path: Path) -> None:
    (text,) = re.findall(r'```yaml title="policy.yaml"\n(.*?)```', PAGE.read_text(), re.DOTALL)
    (tmp_path / "policy.yaml").write_text(text)
    policy = load_policy(tmp_path / "policy.yaml", {name for name, _ in Catalog().names()})
    policy.check_connect("api.example.com", 443)
    assert not policy.offers("kafka")


@pytest.mark.asyncio
async def test_a_pipeline_without_code_completes(site: Site) -> None:
    assert await site.deployment.apply_documents(pipeline("{count: 100}"))
    await site.deployment.wait_for_phase("orders", "Completed")
    assert sorted(site.printed()) == list(range(100))


@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.asyncio
async def test_kills_and_restarts_lose_nothing(site: Site) -> None:
    assert await site.deployment.apply_documents(pipeline("{interval: 10ms}"))
    await site.flows()
    (worker,) = children_of(site.host.pid)
    os.kill(worker, signal.SIGKILL)
    await site.flows()
    site.host.kill()
    site.host.start()
    await site.flows()
    assert site.host.stop() == 0
    site.host.start()
    await site.flows()

    workers = children_of(site.host.pid)
    site.sidecar.kill()
    site.sidecar.start()
    await site.flows()
    assert children_of(site.host.pid) == workers
    assert site.sidecar.stop() == 0
    site.sidecar.start()
    await site.flows()

    end = max(site.printed()) + 3_000
    assert await site.deployment.apply_documents(pipeline(f"{{count: {end}}}"))
    await site.deployment.wait_for_phase("orders", "Completed")
    assert set(site.printed()) == set(range(end))


@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.asyncio
async def test_a_missing_a_wrong_and_a_rotated_secret(site: Site) -> None:
    accepted, received = RIGHT, {7}

    async def handle(request: web.BaseRequest) -> web.Response:
        if (shown := request.headers["Authorization"]) != f"Bearer {accepted}":
            return web.Response(status=401, text=f"{shown} is not valid")
        ids = {row["id"] for row in await request.json()}
        if 7 in ids:
            return web.Response(status=400, text=f"no order 7 for {shown}")
        received.update(ids)
        return web.Response()

    async def receives(count: int) -> None:
        await wait_until(
            lambda: received >= set(range(count)),
            f"{count} records",
            timeout_seconds=60,
            needs=[site.host, site.sidecar],
        )

    runner = web.ServerRunner(web.Server(handle))
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        url = f"http://127.0.0.1:{runner.addresses[0][1]}"
        config = json.dumps({"url": url, "format": "array", "auth": {"token": "${file:token}"}})
        manifest = pipeline("{interval: 10ms}", f"sink: connector/http, config: {config}")
        assert await site.deployment.apply_documents(manifest)
        await site.deployment.tells("waits for ${file:token}", "why", "orders")
        status, said = await site.check(manifest)
        assert status != 0
        assert "waits for ${file:token}" in said

        site.set_secret(WRONG)
        said = await site.deployment.tells("401", "why", "orders")
        site.set_secret(RIGHT)
        await receives(20)
        said += await site.deployment.tells("no order 7 for Bearer", "dlq", "ls", "orders")
        status, checked = await site.check(manifest)
        assert status == 0, checked
        assert "accepts connections" in checked

        accepted = NEXT
        site.set_secret(NEXT)
        await receives(max(received) + 200)
    finally:
        await runner.cleanup()
    said += "".join(one.log.read_text() for one in site.deployment.cluster.processes.values())
    assert "marked-" not in said


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_forbidden_path_waits_until_the_manifest_is_corrected(site: Site) -> None:
    def manifest(path: str) -> str:
        config = json.dumps({"path": str(site.directory / path), "table": "orders"})
        return pipeline("{count: 10}", f"sink: connector/sqlite, config: {config}")

    (site.directory / "allowed").mkdir()
    (site.directory / "allowed" / "link").symlink_to(site.directory)
    assert await site.deployment.apply_documents(manifest("allowed/link/shop.sqlite"))
    await site.deployment.tells("policy does not allow it to write", "why", "orders")
    status, said = await site.check(manifest("shop.sqlite"))
    assert status != 0
    assert "policy does not allow it to write" in said

    assert await site.deployment.apply_documents(manifest("allowed/shop.sqlite"))
    await site.deployment.wait_for_phase("orders", "Completed")
    assert not (site.directory / "shop.sqlite").exists()


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_check_reads_applied_connections_and_needs_a_fitting_host(site: Site) -> None:
    assert await site.deployment.apply_documents(CONNECTION)
    manifest = pipeline("{}", "sink: warehouse")
    (site.directory / "checked.yaml").write_text(manifest)
    check = ("connectors", "check", f"-f{site.directory}/checked.yaml")
    said = await site.deployment.tells("the configuration is valid", *check)
    assert "offers the sink connector/stdout with the labels zone=moon" in " ".join(said.split())
    assert children_of(site.host.pid) == []


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_webhook_is_answered_once_its_record_is_written(site: Site) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    manifest = pipeline(f'{{listen: "{address}"}}').replace("connector/generate", "connector/http")
    assert await site.deployment.apply_documents(manifest)

    async def accepted(number: int) -> bool:
        with suppress(ClientError):
            async with request("POST", f"http://{address}/", json={"id": number}) as response:
                return response.status == 200
        return False

    for number in (1, 2):
        await wait_until(partial(accepted, number), "200", needs=[site.host, site.sidecar])
        assert number in site.printed()
        assert len(await site.deployment.registered()) == 3
        site.host.kill()
        site.host.start()
