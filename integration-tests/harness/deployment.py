"""A cluster of real processes, with clients connected to it."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import tempfile
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path

from click.testing import CliRunner

from conveyor_cli.main import cli
from conveyor_cli.processes import (
    LocalCluster,
    LocalProcess,
    ProcessFailedError,
    program,
    wait_until,
)
from conveyor_config.manifest import load_manifests
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import CheckpointClient, RegistryClient, RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_grpc.wire.admin_pb2 import APPLY_OUTCOME_REFUSED, ClusterStatusResponse
from conveyor_sdk.wire.info_pb2 import KIND_SOURCE, ServiceDescription
from harness.forking import ForkedProcess, ForkingCluster

LEASE_SECONDS = 3600.0


class Deployment:
    """A running cluster and its clients.

    Attributes:
        cluster: The processes.
        admin: The administration client, as the command line uses it.
        registry: The registry client.
        checkpoints: The client of positions.
    """

    def __init__(self, cluster: LocalCluster, channel: LeaderChannel) -> None:
        self.cluster = cluster
        self.admin = RouterAdminClient(channel)
        self.registry = RegistryClient(channel)
        self.checkpoints = CheckpointClient(channel)
        self._numbers = itertools.count(1)

    @property
    def routers(self) -> list[LocalProcess]:
        """The router processes, in order of their ids."""
        return [each for name, each in self.cluster.processes.items() if name.startswith("router-")]

    def address(self, router: LocalProcess) -> str:
        """Return a router's client address."""
        return self.cluster.router_addresses[int(router.name.rpartition("-")[2]) - 1]

    async def status_of(self, router: LocalProcess) -> ClusterStatusResponse | None:
        """Return one router's view of the cluster, or None if it does not respond."""
        with contextlib.suppress(ControlError):
            return await self.admin.cluster_status(endpoint=self.address(router))
        return None

    async def leader(self, timeout_seconds: float = 30.0) -> LocalProcess:
        """Wait for a running router that is the leader and has committed in its term."""
        found: list[LocalProcess] = []

        async def leads() -> bool:
            for router in self.routers:
                status = await self.status_of(router) if router.running else None
                if status and status.role == "leader":
                    found.append(router)
                    return True
            return False

        await wait_until(leads, "a leader", timeout_seconds=timeout_seconds)
        return found[0]

    async def caught_up(self, router: LocalProcess, timeout_seconds: float = 30.0) -> None:
        """Wait until a router has applied all that the leader has committed."""

        async def applied_all() -> bool:
            leader = await self.status_of(await self.leader())
            status = await self.status_of(router)
            return bool(leader and status and status.applied_index >= leader.commit_index)

        await wait_until(
            applied_all,
            f"{router.name} to catch up",
            timeout_seconds=timeout_seconds,
            needs=[router],
        )

    async def register(self, name: str) -> None:
        """Commit one command to the log, by registering a fake service with a long lease."""
        description = ServiceDescription(name=name, kind=KIND_SOURCE)
        await self.registry.register(name, description, "127.0.0.1:1", lease_s=LEASE_SECONDS)

    async def registered(self) -> set[str]:
        """Return the names of all services that the leader knows."""
        return {service.service_id for service in await self.registry.list_services()}

    async def conveyor(self, *arguments: str, expect: int | None = 0) -> str:
        """Run `conveyor` in a subprocess; return its standard output, then its standard error."""
        command = [program("conveyor"), "--endpoint", self.cluster.endpoints, *arguments]
        with tempfile.TemporaryDirectory() as directory:
            output, errors = Path(directory, "output"), Path(directory, "errors")
            process = ForkedProcess(
                "conveyor", command, errors, self.cluster.environment, output=output
            )
            process.start()
            try:
                await wait_until(lambda: not process.running, f"{command}", timeout_seconds=60)
            finally:
                process.kill()
            printed = output.read_bytes().decode() + errors.read_bytes().decode()
        assert expect in (None, process.exit_code), f"{command}\n{printed}"
        return printed

    async def said(self, *arguments: str) -> tuple[int, str]:
        """Run the `conveyor` command in this process; return its exit code and what it printed."""
        words = ["--endpoint", self.cluster.endpoints, *arguments]
        done = await asyncio.to_thread(CliRunner().invoke, cli, words)
        return done.exit_code, done.output

    async def tells(self, words: str, *arguments: str, timeout_seconds: float = 60.0) -> str:
        """Repeat a `conveyor` command until its output contains `words`; return the output."""
        last = ""

        async def told() -> bool:
            nonlocal last
            _, last = await self.said(*arguments)
            return words in last

        try:
            await wait_until(told, f"{words!r}", timeout_seconds=timeout_seconds)
        except ProcessFailedError as error:
            raise AssertionError(f"{error}conveyor {' '.join(arguments)} says:\n{last}") from None
        return last

    async def apply(self, text: str, expect: int = 0) -> str:
        """Apply manifests given as text, and return the command's output."""
        path = self.cluster.directory / "manifest.yaml"
        path.write_text(text)
        return await self.conveyor("apply", "-f", str(path), expect=expect)

    async def apply_documents(self, text: str) -> bool:
        """Apply manifests through the API, which avoids the CLI's start-up time.

        Returns whether they were accepted. A pipeline may require services that are not registered
        yet.
        """
        path = self.cluster.directory / f"manifest-{next(self._numbers)}.yaml"
        path.write_text(text)
        documents = load_manifests([path]).documents
        answer = await self.admin.apply([document.canonical() for document in documents])
        return all(one.outcome != APPLY_OUTCOME_REFUSED for one in answer.documents)

    async def phase(self, pipeline: str) -> str:
        """Return a pipeline's phase, or an empty string if the leader does not respond."""
        with contextlib.suppress(ControlError):
            return (await self.admin.pipeline_status(pipeline)).summary.phase
        return ""

    async def is_completed(self, pipeline: str) -> bool:
        """Return whether a pipeline has completed."""
        return await self.phase(pipeline) == "Completed"

    async def wait_for_phase(
        self, pipeline: str, phase: str, timeout_seconds: float = 60.0
    ) -> None:
        """Wait until a pipeline is in a phase."""

        async def reached() -> bool:
            return await self.phase(pipeline) == phase

        await wait_until(
            reached,
            f"{pipeline} to be {phase}",
            timeout_seconds=timeout_seconds,
            needs=[each for each in self.cluster.processes.values() if each.running],
        )

    async def wait_for_services(self, count: int, timeout_seconds: float = 60.0) -> None:
        """Wait until at least `count` services are registered."""

        async def known() -> bool:
            with contextlib.suppress(ControlError):
                return len(await self.registered()) >= count
            return False

        await wait_until(
            known,
            f"{count} services",
            timeout_seconds=timeout_seconds,
            needs=list(self.cluster.processes.values()),
        )


@contextlib.asynccontextmanager
async def deployed(
    directory: Path,
    routers: int = 3,
    environment: Mapping[str, str] | None = None,
    router_environment: Mapping[str, str] | Sequence[Mapping[str, str]] = (),
    router_program: Sequence[str] = (),
) -> AsyncIterator[Deployment]:
    """Define a cluster and start its routers; everything is stopped at the end.

    `router_environment` has variables for all routers, or those of each; `router_program` replaces
    the installed command.
    """
    with ForkingCluster(directory, environment) as cluster:
        each = [router_environment] * routers
        if not isinstance(router_environment, Mapping):
            each = [*router_environment, *[{}] * routers]
        for router, variables in zip(cluster.add_routers(routers), each, strict=False):
            router.environment = {**router.environment, **variables}
            if router_program:
                router.command = [*router_program, *router.command[1:]]
        cluster.start()
        async with LeaderChannel(cluster.router_addresses) as channel:
            deployment = Deployment(cluster, channel)
            await deployment.leader()
            yield deployment
