"""One run of `conveyor dev`: start, supervise and stop its processes.

After every file change, the whole directory is compared with what is running, so the order and
number of events do not matter. A file that cannot be loaded or applied leaves the running version
untouched.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import shlex
import tempfile
import zlib
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from watchfiles import PythonFilter, awatch

from conveyor_cli.dev.applied_manifests import NAME as MANIFESTS
from conveyor_cli.dev.applied_manifests import AppliedManifests
from conveyor_cli.dev.guard import guard
from conveyor_cli.dev.logs import LogReader
from conveyor_cli.dev.project import Project, find, near
from conveyor_cli.dev.proposal import proposed
from conveyor_cli.dev.screen import Screen
from conveyor_cli.dev.service_processes import ServiceProcesses
from conveyor_cli.dev.state_directory import NAME as STATE_DIRECTORY
from conveyor_cli.dev.state_directory import state_directory
from conveyor_cli.errors import shown
from conveyor_cli.manifests import connectors_in
from conveyor_cli.processes import (
    LocalCluster,
    LocalProcess,
    ProcessFailedError,
    program,
    usual_or_free_port,
    wait_until,
)
from conveyor_config import ConfigError, load_manifests
from conveyor_config.manifest import SUFFIXES
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.connection import default_endpoints
from conveyor_operations.defaults import ENDPOINT_VARIABLE
from conveyor_operations.overview.listing import pipeline_statuses
from conveyor_sdk.push_client import sidecar_address

if TYPE_CHECKING:
    from conveyor_cli.dev.connector_host import ConnectorHost

SIDECAR_VARIABLE = "SIDECAR_ENDPOINT"
PROCESSES_VARIABLE = "CONVEYOR_PROCESSES"
ROUTER_PORT, RAFT_PORT, SIDECAR_PORT, DASHBOARD_PORT = 50_051, 50_052, 9_091, 8_080
POLL_S = 0.1
"""The polling interval for process output."""
VIEW_S = 0.5
"""The polling interval for pipeline status."""
CHANGES_MS = 500
"""The directory is scanned at least this often, even without a file event."""
SERVICES_S = 10.0
"""How long manifests wait for the services that start with them."""
RETRY_S = 2.0
"""The interval between attempts to apply rejected manifests."""
DRAIN_S = 5
"""How long in-flight records may take to drain at shutdown."""

EXIT_ADDRESS = 3
"""The exit code of a router or sidecar that cannot bind its address."""

Stamps = frozenset[tuple[Path, int, int]]


class PortTakenError(ProcessFailedError):
    """Another program bound a port after it was found to be free."""


class DevSession:
    """All processes and tasks of one project.

    Args:
        path: The project directory, or a file in it.
        screen: Receives all output.
        port: Returns the port to use, given the default port.
        processes: Whether each service gets a process, unless its file's `run` says otherwise.
        policy: The connector host's policy file. Defaults to the project's `policy.yaml`, if any.
    """

    def __init__(
        self,
        path: Path,
        screen: Screen,
        port: Callable[[int], int] = usual_or_free_port,
        *,
        processes: bool = False,
        policy: Path | None = None,
    ) -> None:
        self._policy = policy
        self._host: ConnectorHost | None = None
        self._processes = processes
        self._path = path
        self._port = port
        self._screen = screen
        self._directory = find(path).directory
        self._cluster = LocalCluster(self._directory / STATE_DIRECTORY)
        self._stamps: dict[Path, Stamps] = {}
        self._renewing: dict[Path, asyncio.Task[None]] = {}
        self._applied: Stamps | None = None
        self._searched: Stamps | None = None
        """The manifests that were last searched for connectors."""
        self._proposed = ""
        self._spoken: set[str] = set()
        """Every process that has run, so that its final output is still read after it exits."""
        self._apply_until = 0.0
        self._retry_at = 0.0

    async def run(self, stopping: asyncio.Event) -> None:
        """Start everything, follow file changes until `stopping` is set, and then shut down.

        Raises:
            PortTakenError: Another program took a port. Retry with other ports.
            ProcessFailedError: The router or the sidecar exited.
        """
        with (
            state_directory(self._directory) as state,
            # Socket paths are limited to about 100 bytes, which the project's path may exceed.
            tempfile.TemporaryDirectory(prefix="conveyor-") as sockets,
            guard() as self._guard,
            self._cluster,
        ):
            self._logs = LogReader(state / "logs")
            beside = self._define(Path(sockets) / "services")
            if self._processes:
                beside[PROCESSES_VARIABLE] = "true"
            async with (
                ServiceProcesses(self._cluster, Path(sockets), beside) as self._services,
                LeaderChannel([self._cluster.endpoints]) as channel,
            ):
                self._admin = RouterAdminClient(channel)
                record = state / "pipelines.json"
                self._manifests = AppliedManifests(self._admin, self._screen, record)
                await self._until(stopping)
                self._screen.say("conveyor", f"stopping; progress is saved in {STATE_DIRECTORY}")
                await self._stop()
        self._screen.say("conveyor", "stopped")

    def kill(self) -> None:
        """Kill every process immediately."""
        for process in self._cluster.processes.values():
            if process.running:
                process.kill()

    def _define(self, endpoints: Path) -> dict[str, str]:
        """Define the router and sidecar, and return the variables that point services to them."""
        router, raft = self._port(ROUTER_PORT), self._port(RAFT_PORT)
        address = f"127.0.0.1:{router}"
        self._dashboard = f"127.0.0.1:{self._port(DASHBOARD_PORT)}"
        self._cluster.router_addresses = [address]
        # Use an empty file, because the project's `config/router.yaml` may be for a real cluster.
        config = self._cluster.directory / "router.yaml"
        config.write_text("{}\n")
        self._router = self._cluster.add(
            "router-1",
            [
                program("conveyor-router"),
                f"--config={config}",
                "--node-id=1",
                f"--listen-addr={address}",
                f"--raft-addr=127.0.0.1:{raft}",
                f"--data-dir={self._cluster.directory / 'router'}",
            ],
            {
                "CONVEYOR_LOG__FORMAT": "text",
                "CONVEYOR_DASHBOARD__LISTEN_ADDR": self._dashboard,
            },
        )
        port = self._port(SIDECAR_PORT)
        self._sidecar = self._cluster.add_sidecar(
            "sidecar",
            port,
            [port],  # Scan only its own port, so that it discovers services by socket alone.
            {
                "CONVEYOR_DISCOVERY__SOCKETS": str(endpoints),
                "CONVEYOR_DISCOVERY__INTERVAL_MS": "500",
                "CONVEYOR_DATA_PLANE__DRAIN_TIMEOUT_MS": str(DRAIN_S * 1_000),
                "CONVEYOR_LOG__FORMAT": "text",
                "HEARTBEAT_INTERVAL_SECS": "1",
                "LISTEN_HOST": "127.0.0.1",
                "NAMESPACE": "default",
                # Another project's sidecar, whose router used this port before, may still
                # deregister here. A distinct ID keeps it from deregistering this sidecar.
                "SIDECAR_ID": f"dev-{zlib.crc32(bytes(self._directory)):08x}",
            },
        )
        self._beside = f"127.0.0.1:{port}"
        return {SIDECAR_VARIABLE: self._beside, ENDPOINT_VARIABLE: address}

    async def _until(self, stopping: asyncio.Event) -> None:
        """Run the session's tasks until `stopping` is set."""
        async with asyncio.TaskGroup() as tasks:
            working = [
                tasks.create_task(work)
                for work in (self._follow_logs(), self._begin(), self._follow_processes())
            ]
            await stopping.wait()
            for task in working:
                task.cancel()

    async def _begin(self) -> None:
        """Start the router and sidecar, and follow file changes."""
        self._router.start()
        self._sidecar.start()
        self._watch_processes()
        address = self._cluster.endpoints
        found = default_endpoints().replace("localhost", "127.0.0.1") == address
        hint = "" if found else f"; for other commands: export {ENDPOINT_VARIABLE}={address}"
        self._screen.say("router", f"started at {address}{hint}")
        found = sidecar_address(os.environ) == self._beside
        hint = "" if found else f"; for `conveyor push`: export {SIDECAR_VARIABLE}={self._beside}"
        self._screen.say("sidecar", f"started{hint}")
        async with asyncio.TaskGroup() as tasks:
            self._tasks = tasks
            tasks.create_task(self._keep_up())
            # No timeout, because a busy machine can be slow. `_follow_processes` notices if the
            # router exits.
            await wait_until(self._leads, "the router to become leader", timeout_seconds=math.inf)
            self._screen.say("dashboard", f"http://{self._dashboard}")
            tasks.create_task(self._follow_pipelines())

    def _watch_processes(self) -> None:
        processes = (self._sidecar, self._router, *([self._host.process] if self._host else ()))
        self._guard.watch(*(one.pid for one in processes if one.running))

    async def _leads(self) -> bool:
        with contextlib.suppress(ControlError):
            return bool((await self._admin.cluster_status()).leader_id)
        return False

    async def _keep_up(self) -> None:
        """Reconcile the directory with what is running, now and after each change."""
        while True:
            await self._compare()
            directories = self._directories()
            wanted = PythonFilter(extra_extensions=SUFFIXES)
            events = awatch(
                *directories,
                watch_filter=wanted,
                recursive=False,
                rust_timeout=CHANGES_MS,
                yield_on_timeout=True,
            )
            async with contextlib.aclosing(events):
                async for _ in events:
                    await self._compare()
                    if self._directories() != directories:
                        break

    def _directories(self) -> set[Path]:
        """Return the directories that contain the services' source files."""
        files = {file for stamps in self._stamps.values() for file, _, _ in stamps}
        return {self._directory, *(file.parent for file in files if file.exists())}

    async def _compare(self) -> None:
        """Restart or apply each file that has changed since it was last started or applied."""
        project = find(self._path)
        for file in project.programs:
            if file.exists() and self._stamps.get(file) != self._present(file):
                former = self._renewing.get(file)
                self._renewing[file] = self._tasks.create_task(self._renew(file, former))
                await asyncio.sleep(0)  # Let the task record the file's current stamps.
        for file in [file for file in self._stamps if file not in project.programs]:
            del self._stamps[file]
            await self._services.stop(file)
            self._screen.say(file.name, "the file was removed; its services have stopped")
        manifests = _stamps_of(project.manifests)
        await self._follow_connectors(project, manifests)
        now = asyncio.get_running_loop().time()
        if manifests == self._applied:
            if now >= self._retry_at:
                self._retry_at = now + RETRY_S
                await self._manifests.retry()
        elif await self._leads():
            now = asyncio.get_running_loop().time()
            self._apply_until = self._apply_until or now + SERVICES_S
            if now > self._apply_until or await self._services_are_known():
                self._apply_until = 0.0
                settled = await self._manifests.apply(project.manifests)
                self._applied = manifests if settled else None
        if not project.manifests and not self._is_loading():
            self._propose(project)

    async def _follow_connectors(self, project: Project, manifests: Stamps) -> None:
        """Start the connector host once a manifest names a connector, and follow its policy."""
        changed, self._searched = manifests != self._searched, manifests
        named: set[tuple[str, str]] = set()
        if changed:
            with contextlib.suppress(ConfigError):  # Applying the manifests reports it.
                named = connectors_in(load_manifests(project.manifests))
        if named and self._host is None:
            # This import is slow, and a project without connectors does not need it.
            from conveyor_cli.dev.connector_host import ConnectorHost  # noqa: PLC0415

            self._host = ConnectorHost(
                self._cluster, self._directory, self._services.endpoints, self._policy, self._screen
            )
        if self._host is not None:
            await self._host.follow_policy(revive=changed)
            self._watch_processes()
            self._host.report_missing_drivers(named)

    def _is_loading(self) -> bool:
        return any(not task.done() for task in self._renewing.values())

    async def _services_are_known(self) -> bool:
        """Return whether all services are registered. Applying earlier would print many
        warnings.
        """
        if self._is_loading():
            return False
        with contextlib.suppress(ControlError):
            if not await self._host_is_known():
                return False
            known = [one.service for one in (await self._admin.list("Service")).resources]
            here = str(self._services.endpoints)  # Ignore registrations from the previous run.
            names = {one.description.name for one in known if here in one.endpoint}
            # A push source registers only once its pipeline runs.
            served = {name for kind, name in self._services.services if kind != "source.push"}
            return served <= names
        return False

    async def _host_is_known(self) -> bool:
        if self._host is None or not self._host.process.running:
            return True
        sidecars = (await self._admin.list("Sidecar")).resources
        return any(one.sidecar.HasField("connectors") for one in sidecars)

    def _present(self, file: Path) -> Stamps:
        """Return the current stamps of the files that the program used when it was last loaded."""
        return _stamps_of({file, *(one for one, _, _ in self._stamps.get(file, ()))})

    async def _renew(self, file: Path, former: asyncio.Task[None] | None) -> None:
        """Start the file's current version, cancelling any earlier version that is still
        loading.
        """
        first = file not in self._stamps
        begun = self._stamps[file] = self._present(file)
        if former is not None and not former.done():
            former.cancel()
            await asyncio.wait([former])
        loaded = await self._services.renew(file)
        known = {one for one, _, _ in begun}
        self._stamps[file] = begun | _stamps_of(set(loaded.files) - known)
        if loaded.error:
            self._screen.say(file.name, shown(loaded.error), "red")
            resumes = "the previous version of its services keeps running"
            waits = "its services are not running; the file is reloaded when it changes"
            text = resumes if self._services.run_from(file) else waits
            self._screen.say(file.name, text, "yellow")
            return
        names = ", ".join(f"{kind} {name}" for kind, name in loaded.services)
        self._screen.say(file.name, f"{'started' if first else 'restarted'}: {names}")

    def _propose(self, project: Project) -> None:
        """Suggest a manifest that connects the services, once for each set of services."""
        stem = self._path.stem if self._path.suffix == ".py" else project.directory.absolute().name
        text = proposed(stem, self._services.services)
        if text == self._proposed:
            return
        self._proposed = text
        if not text:
            return
        draft = self._cluster.directory / "proposed.yaml"
        draft.write_text(text)
        kept = project.directory / "pipeline.yaml"
        self._screen.say(
            MANIFESTS, "no manifest found; this one would connect the services:", "yellow"
        )
        self._screen.say(MANIFESTS, text)
        command = shlex.join(["cp", str(near(draft)), str(near(kept))])
        self._screen.say(MANIFESTS, f"to save and run it: {command}", "yellow")

    async def _follow_pipelines(self) -> None:
        while True:
            with contextlib.suppress(ControlError):
                self._screen.show(await self._statuses())
            await asyncio.sleep(VIEW_S)

    async def _statuses(self) -> list[wire.PipelineStatusResponse]:
        return await pipeline_statuses(self._admin, "", "")

    async def _follow_logs(self) -> None:
        while True:
            self._say_output()
            await asyncio.sleep(POLL_S)

    def _say_output(self) -> None:
        """Print the output that services have written since the last poll."""
        self._spoken |= {one.name for one in self._cluster.processes.values()}
        services = self._spoken - {self._router.name, self._sidecar.name}
        if self._host is not None:
            services.discard(self._host.process.name)
            self._host.say_output(self._logs)
        for name, line in self._logs.lines(sorted(services)):
            self._screen.say(name, shown(line.expandtabs()))

    async def _follow_processes(self) -> None:
        """Report services that have exited. Fail if the router or the sidecar has exited."""
        while True:
            await asyncio.sleep(POLL_S)
            for process in (self._router, self._sidecar):
                if process.exit_code == EXIT_ADDRESS:
                    raise PortTakenError(_why_ended(process))
                if process.exit_code is not None:
                    raise ProcessFailedError(_why_ended(process))
            if self._host is not None and self._host.report_exit():
                self._watch_processes()
            for file, code in self._services.ended():
                text = f"exited with code {code}; it restarts when the file changes"
                self._screen.say(file.name, text, "red")

    async def _stop(self) -> None:
        """Stop the sidecar first, so that in-flight records drain while the services still run."""
        await asyncio.to_thread(self._sidecar.stop, DRAIN_S + 5.0)
        await asyncio.gather(
            self._services.stop_all(), *([self._host.stop()] if self._host else ())
        )
        self._say_output()
        if self._router.running:  # A second Ctrl-C has killed the router.
            with contextlib.suppress(ControlError):
                self._screen.sum_up(await self._statuses())
        await asyncio.to_thread(self._router.stop)


def _stamps_of(files: Iterable[Path]) -> Stamps:
    found = set()
    for file in files:
        with contextlib.suppress(OSError):
            status = file.stat()
            found.add((file, status.st_mtime_ns, status.st_size))
    return frozenset(found)


def _why_ended(process: LocalProcess) -> str:
    return f"{process.name} exited with code {process.exit_code}:\n{process.tail(5)}"
