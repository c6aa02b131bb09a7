"""`conveyor why` gives the cause when a worker cannot start or a webhook cannot listen."""

from __future__ import annotations

import socket
import tempfile
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import pytest
import pytest_asyncio
from aiohttp import ClientError, request
from harness.deployment import Deployment, deployed

from conveyor_cli.processes import free_ports, program, wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(300), pytest.mark.asyncio]

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: orders}
spec:
  stages:
    - {id: in, SOURCE}
    - {id: out, SINK}
"""
FRAGILE = '''
import os
from pathlib import Path
from conveyor_connectors import Connector, ConnectorType, Secret
from conveyor_sdk import sink

class Fragile(Connector):
    """A sink whose driver ends the process until a file exists."""

    connector_type = ConnectorType("fragile", "sink")
    password: Secret

    def build(self, stage):
        if not Path(stage.state, "repaired").exists():
            os.write(2, f"driver: cannot load key {self.password.get_secret_value()}\\n".encode())
            os._exit(3)

        @sink(name=stage.service)
        def fragile(value: bytes) -> None:
            pass

        return fragile
'''


@pytest_asyncio.fixture
async def site(tmp_path: Path) -> AsyncIterator[Deployment]:
    """A router, a sidecar, and a host that has the connector `fragile` installed."""
    (installed := tmp_path / "installed" / "fragile-1.dist-info").mkdir(parents=True)
    (installed / "METADATA").write_text("Name: fragile\nVersion: 1\n")
    entries = "[conveyor.connectors]\nfragile.sink = fragile:Fragile\n"
    (installed / "entry_points.txt").write_text(entries)
    (installed.parent / "fragile.py").write_text(FRAGILE)
    (tmp_path / "policy.yaml").write_text('{connectors: ["*"], listen: ["127.0.0.1:*"]}')
    with tempfile.TemporaryDirectory() as sockets:
        async with deployed(tmp_path, routers=1) as site:
            shared = {"CONVEYOR_DISCOVERY__SOCKETS": sockets}
            port, unused = free_ports(2)
            site.cluster.add_sidecar("sidecar", port, [unused], shared | {"KEY": "marked-4711"})
            options = [f"--policy={tmp_path}/policy.yaml", f"--state={tmp_path}/state"]
            own = {"PYTHONPATH": str(installed.parent)}
            site.cluster.add("host", [program("conveyor-connectors"), *options], shared | own)
            site.cluster.start()
            yield site


async def test_a_worker_that_crashes_at_start(site: Deployment, tmp_path: Path) -> None:
    sink = 'sink: connector/fragile, config: {password: "${env:KEY}"}'
    manifest = PIPELINE.replace("SOURCE", "source: connector/generate, config: {count: 5}")
    assert await site.apply_documents(manifest.replace("SINK", sink))
    said = await site.tells("worker exited with status 3", "why", "orders", timeout_seconds=90)
    assert "(last message: driver: cannot load key ***)" in said
    assert "marked-" not in said
    (tmp_path / "state" / "repaired").touch()
    await site.wait_for_phase("orders", "Completed")


async def test_a_webhook_whose_port_is_in_use(site: Deployment) -> None:
    (port,) = free_ports(1)
    address = f"127.0.0.1:{port}"
    with socket.create_server(("127.0.0.1", port)):
        source = f'source: connector/http, config: {{listen: "{address}"}}'
        manifest = PIPELINE.replace("SOURCE", source).replace("SINK", "sink: connector/stdout")
        assert await site.apply_documents(manifest)
        cause = f"cannot listen on {address}: Address already in use"
        await site.tells(cause, "why", "orders", timeout_seconds=90)

    async def accepts() -> bool:
        with suppress(ClientError):
            async with request("POST", f"http://{address}", json={"id": 1}) as response:
                return response.status == 200
        return False

    async def is_cleared() -> bool:
        return cause not in (await site.said("why", "orders"))[1]

    await wait_until(accepts, "a webhook to be accepted", timeout_seconds=90)
    await wait_until(is_cleared, "the reason to be cleared", timeout_seconds=60)
