"""The processes of one project on this machine, which `conveyor dev` and `conveyor run` share."""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import signal
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, ClassVar

from conveyor_cli.dev.applied_manifests import AppliedManifests
from conveyor_cli.dev.guard import guard
from conveyor_cli.dev.logs import LogReader
from conveyor_cli.dev.project import Project, near
from conveyor_cli.dev.project_files import STATE_DIRECTORY
from conveyor_cli.dev.project_router import SIDECAR_VARIABLE
from conveyor_cli.dev.screen import Screen
from conveyor_cli.dev.service_processes import ServiceProcesses
from conveyor_cli.dev.state_directory import (
    SIDECAR_ID,
    Addresses,
    published,
    sidecar_id,
    state_directory,
)
from conveyor_cli.errors import shown
from conveyor_cli.processes import (
    LocalCluster,
    LocalProcess,
    ProcessFailedError,
    exit_text,
    program,
    wait_until,
)
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.defaults import ENDPOINT_VARIABLE
from conveyor_operations.overview.listing import pipeline_statuses
from conveyor_sdk.wire.info_pb2 import ServiceDescription

if TYPE_CHECKING:
    from conveyor_cli.dev.connector_host import ConnectorHost

ROUTER_PORT, RAFT_PORT, SIDECAR_PORT, DASHBOARD_PORT = 50_051, 50_052, 9_091, 8_080
POLL_S = 0.1
"""The polling interval for processes and their output."""
VIEW_S = 0.5
"""The polling interval for pipeline status."""
DUPLICATE_SIGNAL_S = 1.0
"""A SIGTERM that is repeated this soon, as by `timeout`, does not skip the graceful shutdown."""
EXIT_ADDRESS = 3
"""The exit code of a router or sidecar that cannot bind its address."""

Ports = Callable[[int], int]
"""Returns the port to use, given the default port."""


class PortTakenError(ProcessFailedError):
    """Another program bound a port after it was found to be free."""


@dataclass(frozen=True, slots=True)
class Setup:
    """What a session runs, and how.

    Attributes:
        project: The project's contents at the start.
        state: The state directory. Defaults to `.conveyor` in the project.
        processes: Whether each service gets a process, unless its file's `run` says otherwise.
        policy: The connector host's policy file. Defaults to the project's `policy.yaml`, if any.
        withheld: The environment variables that the sidecar does not inherit.
    """

    project: Project
    state: Path | None = None
    processes: bool = False
    policy: Path | None = None
    withheld: Collection[str] = ()


class LocalSession(ABC):
    """Defines the processes, relays their output, and stops them in order.

    Attributes:
        signal: The signal that stopped the session, if any.
    """

    drain_s: ClassVar[int]
    """How long in-flight records may take to drain at shutdown."""
    log_format: ClassVar[str]
    """The log format of the router and the sidecar."""

    def __init__(self, setup: Setup, screen: Screen, port: Ports) -> None:
        self.signal: int | None = None
        self._signalled_at = 0.0
        self._setup = setup
        self._screen = screen
        self._port = port
        self._directory = setup.project.directory
        self._cluster = LocalCluster(setup.state or self._directory / STATE_DIRECTORY)
        self._host: ConnectorHost | None = None
        self._stopping = asyncio.Event()
        self._spoken: set[str] = set()
        """Every process that has run, so that its final output is still read after it exits."""

    async def run(self) -> None:
        """Start everything, work until the session is stopped, and then shut down.

        Raises:
            PortTakenError: Another program took a port. Retry with other ports.
            ProcessFailedError: The state directory, the router or the sidecar is unusable.
        """
        addresses = Addresses(*(f"127.0.0.1:{self._port(n)}" for n in (ROUTER_PORT, SIDECAR_PORT)))
        self._addresses = addresses
        with (
            state_directory(self._directory, self._cluster.directory) as state,
            published(self._directory, state, addresses),
            # Socket paths are limited to about 100 bytes, which the project's path may exceed.
            tempfile.TemporaryDirectory(prefix="conveyor-") as sockets,
            guard() as self._guard,
            self._cluster,
        ):
            self._logs = LogReader(state / "logs")
            self._services = ServiceProcesses(
                self._cluster, self._directory, Path(sockets), self._service_environment()
            )
            self._router, self._sidecar = self._define_router(), self._define_sidecar()
            async with self._services, LeaderChannel([addresses.router]) as channel:
                self._admin = RouterAdminClient(channel)
                record = state / "pipelines.json"
                self._manifests = AppliedManifests(self._admin, self._screen, record)
                async with asyncio.TaskGroup() as tasks:
                    working = [tasks.create_task(one) for one in (self._work(), self._poll())]
                    await self._stopping.wait()
                    for task in working:
                        task.cancel()
                self._screen.say("conveyor", f"stopping; progress is saved in {near(state)}")
                await self._stop()
        self._screen.say("conveyor", "stopped")

    def interrupt(self, number: int) -> None:
        """Shut down gracefully on the first signal, and kill every process on a later one."""
        if self.signal is None:
            self.signal, self._signalled_at = number, time.monotonic()
            self._stopping.set()
        elif number == signal.SIGINT or time.monotonic() > self._signalled_at + DUPLICATE_SIGNAL_S:
            for process in self._cluster.processes.values():
                if process.running:
                    process.kill()

    @abstractmethod
    async def _work(self) -> None:
        """Start the processes and apply the manifests. This is cancelled at shutdown."""

    @abstractmethod
    def _check_processes(self) -> None:
        """React to the processes that have exited."""

    def _service_environment(self) -> dict[str, str]:
        router, sidecar = self._addresses
        variables = {SIDECAR_VARIABLE: sidecar, ENDPOINT_VARIABLE: router}
        if self._setup.processes:
            variables["CONVEYOR_PROCESSES"] = "true"
        state = self._cluster.directory
        # State files that were left in the project stay in use, instead of starting empty.
        has_moved = state != self._directory / STATE_DIRECTORY and not any(
            self._directory.glob("*.state.sqlite")
        )
        if has_moved or any(state.glob("*.state.sqlite")):
            variables["CONVEYOR_STATE"] = os.environ.get("CONVEYOR_STATE") or str(state)
        return variables

    def _define_router(self) -> LocalProcess:
        checkpoints = "CONVEYOR_CHECKPOINTS__BASE_DIR"
        dashboard = "CONVEYOR_DASHBOARD__LISTEN_ADDR"
        self._dashboard = os.environ.get(dashboard) or f"127.0.0.1:{self._port(DASHBOARD_PORT)}"
        self._cluster.router_addresses = [self._addresses.router]
        # Use an empty file, because the project's `config/router.yaml` may be for a real cluster.
        config = self._cluster.directory / "router.yaml"
        config.write_text("{}\n")
        return self._cluster.add(
            "router-1",
            [
                program("conveyor-router"),
                f"--config={config}",
                "--node-id=1",
                f"--listen-addr={self._addresses.router}",
                f"--raft-addr=127.0.0.1:{self._port(RAFT_PORT)}",
                f"--data-dir={self._cluster.directory / 'router'}",
            ],
            {
                "CONVEYOR_LOG__FORMAT": self.log_format,
                dashboard: self._dashboard,
                checkpoints: os.environ.get(checkpoints) or str(self._directory),
            },
        )

    def _define_sidecar(self) -> LocalProcess:
        port = int(self._addresses.sidecar.rpartition(":")[2])
        name = sidecar_id(self._directory, self._cluster.directory)
        (self._cluster.directory / SIDECAR_ID).write_text(name)
        sidecar = self._cluster.add_sidecar(
            "sidecar",
            port,
            [port],  # Scan only its own port, so that it discovers services by socket alone.
            {
                "CONVEYOR_DISCOVERY__SOCKETS": str(self._services.endpoints),
                "CONVEYOR_DISCOVERY__INTERVAL_MS": "500",
                "CONVEYOR_DATA_PLANE__DRAIN_TIMEOUT_MS": str(self.drain_s * 1_000),
                "CONVEYOR_LOG__FORMAT": self.log_format,
                "HEARTBEAT_INTERVAL_SECS": "1",
                "LISTEN_HOST": "127.0.0.1",
                "NAMESPACE": "default",
                "SIDECAR_ID": name,
            },
        )
        sidecar.withheld = self._setup.withheld
        return sidecar

    def _define_host(self) -> ConnectorHost:
        # This import is slow, and a project without connectors does not need it.
        from conveyor_cli.dev.connector_host import ConnectorHost  # noqa: PLC0415

        sockets, policy = self._services.endpoints, self._setup.policy
        return ConnectorHost(self._cluster, self._directory, sockets, policy, self._screen)

    def _guard_processes(self) -> None:
        processes = (self._sidecar, self._router, *([self._host.process] if self._host else ()))
        self._guard.watch(*(one.pid for one in processes if one.running))

    def _failure(self, process: LocalProcess) -> ProcessFailedError:
        """Describe the exit of the router or the sidecar in one line."""
        code = process.exit_code or 0
        cause = f": {process.tail(1).strip()}" if code > 0 else ""
        text = f"{process.name} {exit_text(code)}{cause}; its log is {near(process.log)}"
        return PortTakenError(text) if code == EXIT_ADDRESS else ProcessFailedError(text)

    def _report_ignored(self, project: Project) -> None:
        if project.ignored:
            first, *rest = (one.relative_to(self._directory) for one in project.ignored)
            files = f"{first} and {len(rest)} more" if rest else first
            hint = "[tool.conveyor] in pyproject.toml selects the services and manifests"
            self._screen.say("conveyor", shown(f"ignoring {files}; {hint}"), "yellow")

    async def _wait_for_router(self) -> None:
        # No timeout, because a busy machine can be slow. `_check_processes` notices an exit.
        await wait_until(self._leads, "the router to become leader", timeout_seconds=math.inf)
        self._screen.say("dashboard", f"http://{self._dashboard}")

    async def _leads(self) -> bool:
        with contextlib.suppress(ControlError):
            return bool((await self._admin.cluster_status()).leader_id)
        return False

    async def _registered(self) -> list[ServiceDescription]:
        """Return the services of this session, without the registrations of the previous one."""
        known = [one.service for one in (await self._admin.list("Service")).resources]
        here = str(self._services.endpoints)
        current = (one for one in known if here in one.endpoint or "unix:" not in one.endpoint)
        return [one.description for one in current]

    async def _services_are_known(self) -> bool:
        """Return whether the running services and the connector host are registered."""
        with contextlib.suppress(ControlError):
            if self._host is not None and self._host.process.running:
                sidecars = (await self._admin.list("Sidecar")).resources
                if not any(one.sidecar.HasField("connectors") for one in sidecars):
                    return False
            # A push source registers only once its pipeline runs.
            served = {name for kind, name in self._services.services if kind != "source.push"}
            return served <= {one.name for one in await self._registered()}
        return False

    async def _statuses(self) -> list[wire.PipelineStatusResponse]:
        return await pipeline_statuses(self._admin, "", "")

    async def _poll(self) -> None:
        while True:
            await asyncio.sleep(POLL_S)
            self._say_output()
            self._check_processes()
            self._guard_processes()

    def _say_output(self) -> None:
        """Print the output that the processes have written since the last poll."""
        self._spoken |= {one.name for one in self._cluster.processes.values()}
        own = (self._router.name, self._sidecar.name)
        for name, line in self._logs.lines(own):
            self._screen.relay(name.removesuffix("-1"), line)
        services = self._spoken.difference(own)
        if self._host is not None:
            services.discard(self._host.process.name)
            self._host.say_output(self._logs)
        for name, line in self._logs.lines(sorted(services)):
            self._screen.say(name, shown(line.expandtabs()))

    async def _stop(self) -> None:
        """Stop the sidecar first, so that in-flight records drain while the services still run."""
        await asyncio.to_thread(self._sidecar.stop, self.drain_s + 5.0)
        await asyncio.gather(
            self._services.stop_all(), *([self._host.stop()] if self._host else ())
        )
        self._say_output()
        # A second Ctrl-C has killed the router, and without a sidecar nothing was counted.
        if self._router.running and self._sidecar.exit_code is not None:
            with contextlib.suppress(ControlError):
                self._screen.sum_up(await self._statuses())
        await asyncio.to_thread(self._router.stop)
