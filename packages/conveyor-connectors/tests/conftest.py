"""Fixtures for the tests of all connectors."""

from contextlib import AsyncExitStack

import pytest
import pytest_asyncio

from conveyor_connectors import Policy, Stage
from conveyor_connectors.testing import Sidecar


@pytest.fixture
def stage(tmp_path):
    """A stage that may use the test's directory and loopback."""
    policy = Policy(
        connectors=("*",), write=(str(tmp_path),), connect=("localhost:*",), listen=("localhost:*",)
    )
    (tmp_path / "state").mkdir()
    return Stage("default/test", "stage", "service", policy, str(tmp_path / "state"), "storage")


@pytest.fixture
def sidecar(tmp_path):
    with Sidecar(tmp_path) as running:
        yield running


@pytest_asyncio.fixture
async def serve_http():
    """Start an HTTP server on loopback for a request handler, and return its URL."""
    from aiohttp import web

    async with AsyncExitStack() as servers:

        async def start(handler):
            runner = web.ServerRunner(web.Server(handler))
            await runner.setup()
            servers.push_async_callback(runner.cleanup)
            await web.TCPSite(runner, "127.0.0.1", 0).start()
            return f"http://127.0.0.1:{runner.addresses[0][1]}"

        yield start
