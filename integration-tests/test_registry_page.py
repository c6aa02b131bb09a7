"""The examples of `docs/registry.md` and the HTTP view, in a namespace of a secured cluster."""

from __future__ import annotations

import asyncio
import json
import re
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from harness.obedient_nodes import free_addresses
from harness.secured_router import TRUST_DOMAIN, SecuredRouter, secured_router
from harness.servers.prometheus import prometheus

from conveyor_cli.processes import program, wait_until
from conveyor_grpc.identity.files import Cluster
from conveyor_grpc.identity.passes import make_pass
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_operations import RejectedError
from conveyor_operations.identity import login
from conveyor_operations.registry import AsyncRegistry

pytestmark = pytest.mark.asyncio(loop_scope="module")
PAGE = (Path(__file__).parents[1] / "docs" / "registry.md").read_text()
BOB = Principal(Role.OPERATOR, "bob", "shop")


@pytest.fixture(scope="module")
def dashboard() -> str:
    return free_addresses(1)[0]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def router(
    tmp_path_factory: pytest.TempPathFactory, dashboard: str
) -> AsyncIterator[SecuredRouter]:
    environment = {"CONVEYOR_DASHBOARD__LISTEN_ADDR": dashboard}
    async with secured_router(tmp_path_factory.mktemp("router"), environment) as router:
        yield router


@pytest.fixture(autouse=True)
def logged_in(router: SecuredRouter, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    directory = router.credentials(BOB).files.key.parent
    Cluster(TRUST_DOMAIN, (router.address,)).write(directory)
    monkeypatch.setenv("CONVEYOR_IDENTITY", str(directory))
    monkeypatch.setenv("CONVEYOR_ENDPOINT", router.address)
    login.cache_clear()
    yield
    login.cache_clear()


async def output(*command: str) -> str:
    done = await asyncio.to_thread(
        subprocess.run, command, capture_output=True, text=True, timeout=100
    )
    assert done.returncode == 0, done.stderr
    assert "Traceback" not in done.stderr
    return done.stdout


def get(address: str, path: str, token: str = "") -> tuple[int, Any]:
    with closing(HTTPConnection(address, timeout=60)) as connection:
        connection.request(
            "GET", path, headers={"Authorization": f"Bearer {token}"} if token else {}
        )
        response = connection.getresponse()
        return response.status, json.load(response)


@pytest.mark.long
async def test_the_examples_print_their_output() -> None:
    samples = re.findall(r"```python\n(.*?)```\n\n```text\n(.*?)```", PAGE, re.DOTALL)
    assert len(samples) == PAGE.count("```python")
    run_each = "import sys\nfor sample in sys.argv[1:]: exec(sample, {})"
    programs, outputs = zip(*samples, strict=True)
    assert await output(sys.executable, "-c", run_each, *programs) == "".join(outputs)


async def test_a_caller_sees_only_its_namespace(router: SecuredRouter, dashboard: str) -> None:
    own, other = (
        make_pass(router.credentials(Principal(Role.READER, "eve", one)))
        for one in ("shop", "bank")
    )
    async with AsyncRegistry() as shop, AsyncRegistry(namespace="bank") as bank:
        await shop.register("web", "127.0.0.1:1", labels={"env": "a=b"}, lease=600)
        await shop.register("web", "127.0.0.1:2", lease=600)
        await shop.join("web", ["eu"], lease=600)
        for call in (bank.services(), bank.discover(), bank.join("web", 1), bank.group("web")):
            with pytest.raises(RejectedError, match="no access to the namespace 'bank'"):
                await call
        for view in ("services", "groups", "prometheus"):
            assert get(dashboard, f"/registry/{view}")[0] == 401
            assert get(dashboard, f"/registry/{view}", other) == (200, [])
            assert get(dashboard, f"/registry/{view}?namespace=shop", other)[0] == 403
        _, (service,) = get(dashboard, "/registry/services?label=env=a=b&healthy=true", own)
        assert (service["endpoint"], service["health"]) == ("127.0.0.1:1", "Healthy")
        _, (group,) = get(dashboard, "/registry/groups?name=web", own)
        assert (group["namespace"], group["offsets"]) == ("shop", {"eu": None})
        for query in ("service=web", "label=env", "healthy=false", "name=a&name=b"):
            assert get(dashboard, f"/registry/services?{query}", own)[0] == 400


@pytest.mark.long
@pytest.mark.servers
async def test_prometheus_follows_the_registered_instances(dashboard: str) -> None:
    """The registered metrics port is that of Prometheus itself."""
    (address,) = free_addresses(1)
    port = address.rpartition(":")[2]
    (job,) = re.findall(r"```yaml\n(.*?)```", PAGE, re.DOTALL)
    job = job.replace("127.0.0.1:8080", dashboard).replace("15s", "1s")
    token = await output(program("conveyor"), "dashboard", "--token")
    assert get(dashboard, "/registry/prometheus", token.strip()) == (200, [])

    def targets() -> list[tuple[str, str]] | None:
        with suppress(json.JSONDecodeError):  # Prometheus is starting.
            active = get(address, "/api/v1/targets")[1]["data"]["activeTargets"]
            return [(one["labels"]["service"], one["health"]) for one in active]
        return None

    with prometheus("global: {scrape_interval: 1s}\n" + job, int(port), {"conveyor.token": token}):
        async with AsyncRegistry() as registry:
            labels = {"metrics-port": port, "app.kubernetes.io/größe": "x"}
            await registry.register("prices", "127.0.0.1:1", labels=labels)
            await registry.register("without-metrics", "127.0.0.1:2")
            await wait_until(lambda: targets() == [("prices", "up")], "a scrape")
        await wait_until(lambda: targets() == [], "the target's removal")
