"""The manifests of docs/recipes.md are valid, and run together through kills and outages."""

from __future__ import annotations

import asyncio
import os
import re
import signal
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest
import pytest_asyncio
from click.testing import CliRunner
from harness.deployment import Deployment, deployed
from harness.recipe_systems import NOT_READY, SECRETS, Systems
from harness.servers.kafka import kafka
from harness.servers.minio import minio
from harness.servers.postgresql import postgresql_server

from conveyor_cli.main import cli
from conveyor_cli.processes import children_of, free_ports, program, wait_until

PAGE = Path(__file__).parents[1] / "docs" / "recipes.md"
RECIPES = {
    re.findall(r"metadata: \{name: (.*)\}", text)[0]: text
    for text in re.findall(r"```yaml\n(.*?)```", PAGE.read_text(), re.DOTALL)
}
POLICY = """
connectors: ["*"]
read: [inbox, prices]
write: [data, "s3://lake/clicks"]
connect: ["localhost:*"]
listen: ["localhost:*"]
"""
WRONG = dict.fromkeys(("db-password", "api-token", "kafka-password", "s3-secret"), "marked-wrong")
DENIED = {
    "csv-to-postgres": "password authentication failed",
    "postgres-to-duckdb": "password authentication failed",
    "api-to-sqlite": "401",
    "kafka-to-s3": "403 SignatureDoesNotMatch for GET",
    "mask-payments": "Invalid username or password",
}
TIMEOUT_S = 120


@pytest.mark.parametrize("name", RECIPES)
def test_a_recipe_is_short_and_valid(name: str, tmp_path: Path) -> None:
    assert len(RECIPES[name].splitlines()) <= 25
    (tmp_path / "pipeline.yaml").write_text(RECIPES[name])
    done = CliRunner().invoke(cli, ["validate", "-f", str(tmp_path / "pipeline.yaml")])
    assert done.exit_code == 0, done.output
    assert "warning" not in done.output.lower()


class Site:
    """A router, a sidecar and a connector host that run all recipes."""

    def __init__(self, deployment: Deployment, systems: Systems, sockets: str) -> None:
        self.deployment, self.systems = deployment, systems
        self.explanations = ""
        cluster = deployment.cluster
        self._secrets = cluster.directory / "secrets"
        self._secrets.mkdir()
        (cluster.directory / "policy.yaml").write_text(POLICY)
        shared = {"CONVEYOR_DISCOVERY__SOCKETS": sockets}
        port, unused = free_ports(2)
        own = {"CONVEYOR_SECRETS_DIR": str(self._secrets)}
        self.sidecar = cluster.add_sidecar("sidecar", port, [unused], shared | own)
        command = [program("conveyor-connectors"), "--policy=policy.yaml", "--state=state"]
        self.host = cluster.add("host", command, shared)
        self.host.directory = cluster.directory
        cluster.start()

    def set_secrets(self, secrets: Mapping[str, str]) -> None:
        for name, value in secrets.items():
            (self._secrets / "new").write_text(value)
            (self._secrets / "new").replace(self._secrets / name)

    async def apply(self) -> None:
        text = "---\n".join(RECIPES.values())
        for shown, real in self.systems.addresses.items():
            text = text.replace(shown, real)
        await self.deployment.apply(text)

    async def explains(self, causes: Mapping[str, str]) -> None:
        """Wait until `conveyor why` names each pipeline's cause."""
        for name, cause in causes.items():
            said = await self.deployment.tells(cause, "why", name, timeout_seconds=TIMEOUT_S)
            self.explanations += said

    async def catches_up(self, names: Iterable[str] = RECIPES) -> None:
        """Wait until the output of each pipeline is exactly what its input so far implies."""
        deadline = time.monotonic() + TIMEOUT_S
        for name in names:
            while True:
                try:
                    actual, expected = await asyncio.to_thread(self.systems.comparisons()[name])
                except NOT_READY as error:
                    actual, expected = [(error,)], []
                if actual == expected:
                    break
                if time.monotonic() > deadline:
                    assert actual == expected, await self.deployment.said("why", name)
                await asyncio.sleep(0.5)

    async def under_load(self, kill: Callable[[], None]) -> None:
        """Kill while all sources get input, and a lock holds a write of the first recipe."""
        with psycopg.connect(self.systems.database) as connection:
            connection.execute("LOCK sales IN EXCLUSIVE MODE")

            async def is_writing() -> bool:
                await self.systems.feed()
                await asyncio.sleep(0.2)
                waits = "SELECT FROM pg_locks WHERE relation = 'sales'::regclass AND NOT granted"
                return bool(connection.execute(waits).rowcount)

            await wait_until(is_writing, "a write in flight", timeout_seconds=TIMEOUT_S)
            await self.systems.feed()
            kill()
        await self.systems.feed()

    def kill_workers(self) -> None:
        workers = children_of(self.host.pid)
        assert len(workers) == len(RECIPES)
        for worker in workers:
            os.kill(worker, signal.SIGKILL)

    def kill_host(self) -> None:
        self.host.kill()
        self.host.start()

    def kill_sidecar(self) -> None:
        self.sidecar.kill()
        self.sidecar.start()


@pytest_asyncio.fixture
async def site(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Site]:
    """The servers are not the shared ones, because the page fixes names and the test stops them."""
    directory = tmp_path_factory.mktemp("recipes")
    with ExitStack() as stack:
        postgres = stack.enter_context(postgresql_server(fsync="off"))
        broker, store = stack.enter_context(kafka(secured=True)), stack.enter_context(minio())
        systems = Systems(directory, postgres, broker, store)
        systems.prepare()
        sockets = stack.enter_context(tempfile.TemporaryDirectory())
        await systems.start_api()
        try:
            async with deployed(directory, routers=1) as deployment:
                yield Site(deployment, systems, sockets)
        finally:
            for sender in systems.senders:
                sender.cancel()
            await asyncio.gather(*systems.senders, return_exceptions=True)
            await systems.api.cleanup()


async def survive_outages(site: Site) -> None:
    systems = site.systems
    systems.postgres.stop()
    systems.store.stop()
    await systems.api.cleanup()
    await systems.feed(customers=False)
    causes = dict.fromkeys(("csv-to-postgres", "postgres-to-duckdb"), str(systems.postgres.port))
    await site.explains(causes | {"api-to-sqlite": str(systems.api_port)})
    await site.explains({"kafka-to-s3": str(systems.store.port)})
    systems.broker.kill(1)
    await site.explains({"mask-payments": systems.broker.sasl_servers})
    for start in (systems.postgres.start, systems.store.start, lambda: systems.broker.restart(1)):
        await asyncio.to_thread(start)
    await systems.start_api()
    await systems.feed()


@pytest.mark.long
@pytest.mark.servers
@pytest.mark.timeout(900)
@pytest.mark.asyncio
async def test_the_recipes_survive_wrong_passwords_kills_and_outages(site: Site) -> None:
    site.set_secrets(SECRETS | WRONG)
    await site.systems.feed()
    await site.apply()
    await site.explains(DENIED)
    site.set_secrets(SECRETS)
    prompt = [name for name in RECIPES if "maxAge" not in RECIPES[name]]
    await site.catches_up(prompt)

    for kill in (site.kill_workers, site.kill_host, site.kill_sidecar):
        await site.under_load(kill)
        await site.catches_up(prompt)
    await site.catches_up()
    await survive_outages(site)
    await site.catches_up()

    await asyncio.wait_for(asyncio.gather(*site.systems.senders), TIMEOUT_S)
    for name in RECIPES:
        status, said = await site.deployment.said("dlq", "ls", name)
        assert status == 0
        assert "no dead letters" in said.lower()
    logs = [one.log.read_text() for one in site.deployment.cluster.processes.values()]
    for secret in ("marked-", SECRETS["kafka-password"], SECRETS["s3-secret"]):
        assert secret not in site.explanations + "".join(logs)
