"""Rate limits and pauses on real processes, as an HTTP API sees them."""

from __future__ import annotations

import asyncio
import tempfile
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from harness.apps import app
from harness.deployment import Deployment, deployed

from conveyor_cli.processes import free_ports, program, wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.long]

RETRY_AFTER_S = 6
IN_FLIGHT_S = 3.0
"""On a busy machine, a request that started before the pause may arrive this much later."""


class Api:
    """Accepts all requests but one, after which it expects none for `RETRY_AFTER_S`."""

    url = ""

    def __init__(self) -> None:
        self.accepted: list[str] = []
        self.times: list[float] = []
        self.rejected_at: float | None = None

    async def handle(self, request: web.BaseRequest) -> web.Response:
        body = await request.text()
        if len(self.accepted) == 40 and self.rejected_at is None:
            self.rejected_at = time.monotonic()
            return web.Response(status=429, headers={"Retry-After": str(RETRY_AFTER_S)})
        self.accepted.append(body)
        self.times.append(time.monotonic())
        await asyncio.sleep(0.1)
        return web.Response()

    def check(self, records: int) -> None:
        """Check that each record arrived once, and that the pause was observed."""
        assert len(set(self.accepted)) == len(self.accepted) == records
        assert self.rejected_at is not None
        early = [
            at - self.rejected_at for at in self.times[40:] if at < self.rejected_at + RETRY_AFTER_S
        ]
        print("requests inside Retry-After, in seconds:", early)
        assert max(early, default=0) < IN_FLIGHT_S


@pytest_asyncio.fixture
async def api() -> AsyncIterator[Api]:
    api = Api()
    async with RawTestServer(api.handle) as server:
        api.url = f"http://localhost:{server.port}/"
        yield api


def pipeline(name: str, count: int, sink: str) -> str:
    return f"""---
apiVersion: conveyor/v1
kind: Pipeline
metadata: {{name: {name}}}
spec:
  stages:
    - {{id: numbers, source: numbers, parallelism: 1, config: {{count: {count}}}}}
    - {{id: api, {sink}}}
"""


async def start(running: Deployment, api: Api, pods: int, **variables: str) -> None:
    for number in range(pods):
        running.cluster.add_service(
            f"pod-{number}", app("api_clients"), {"API_URL": api.url, **variables}
        )
    running.cluster.start()
    await running.wait_for_services(2 * pods, 120)


@pytest.mark.parametrize("limit", ["", ", rateLimit: 40/s"])
async def test_no_instance_calls_the_api_during_its_retry_after(
    tmp_path: Path, api: Api, limit: str
) -> None:
    async with deployed(tmp_path, routers=1) as running:
        await start(running, api, 3)
        assert await running.apply_documents(pipeline("a", 300, f"sink: api{limit}"))
        await running.wait_for_phase("a", "Completed", 120)
    api.check(300)


async def test_pipelines_and_workers_share_the_lowest_rate_of_a_group(
    tmp_path: Path, api: Api
) -> None:
    sink = "sink: api, rateLimitGroup: crm, rateLimit: "
    async with deployed(tmp_path, routers=1) as running:
        await start(running, api, 1, WORKERS="2")
        assert await running.apply_documents(
            pipeline("a", 200, sink + "20/s") + pipeline("b", 200, sink + "25/s")
        )
        await running.tells("20/s that another stage sets for group crm is reached", "why", "b")
        await running.wait_for_phase("a", "Completed", 120)
        await running.wait_for_phase("b", "Completed", 120)
    api.check(400)
    assert api.times[-1] - api.times[0] > 0.9 * (400 / 20 + RETRY_AFTER_S)


async def test_a_limited_pipeline_drains_resumes_and_outlasts_its_routers(
    tmp_path: Path, api: Api
) -> None:
    api.rejected_at = 0
    async with deployed(tmp_path, routers=1) as running:
        await start(running, api, 2)
        assert await running.apply_documents(pipeline("a", 100_000, "sink: api, rateLimit: 40/s"))
        await wait_until(lambda: len(api.accepted) > 40, "records", timeout_seconds=60)
        await running.conveyor("pause", "a")
        await running.wait_for_phase("a", "Stopped")
        drained = len(api.accepted)
        await running.conveyor("resume", "a")
        await wait_until(lambda: len(api.accepted) > drained + 100, "more", timeout_seconds=60)
        running.routers[0].kill()
        first = len(api.accepted)
        await wait_until(lambda: len(api.accepted) > first + 300, "more", timeout_seconds=120)
        assert len(set(api.accepted)) == len(api.accepted)
        assert api.times[first + 300] - api.times[first] > 0.8 * 300 / 40
        running.routers[0].start()


async def test_the_http_connector_pauses_on_all_hosts(tmp_path: Path, api: Api) -> None:
    policy = tmp_path / "policy.yaml"
    policy.write_text('connectors: ["*"]\nconnect: ["localhost:*"]\n')
    sink = f"sink: connector/http, parallelism: 2, rateLimit: 20/s, config: {{url: '{api.url}'}}"
    with tempfile.TemporaryDirectory() as one, tempfile.TemporaryDirectory() as other:
        async with deployed(tmp_path, routers=1) as running:
            for name, sockets in (("one", one), ("other", other)):
                shared, (port, unused) = {"CONVEYOR_DISCOVERY__SOCKETS": sockets}, free_ports(2)
                options = [f"--policy={policy}", f"--state={tmp_path}/{name}-state"]
                running.cluster.add_sidecar(name, port, [unused], shared)
                running.cluster.add(
                    f"{name}-host", [program("conveyor-connectors"), *options], shared
                )
            await start(running, api, 1)
            await running.apply(pipeline("a", 200, sink))
            await running.wait_for_services(4)
            await running.wait_for_phase("a", "Completed", 120)
    api.check(200)
