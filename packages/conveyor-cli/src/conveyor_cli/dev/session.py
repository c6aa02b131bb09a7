"""One run of `conveyor dev`: processes are started, followed and stopped in their order.

The folder is compared with what runs whenever a file of it has changed, so that the order and
number of events do not matter. What cannot be loaded or applied changes nothing that runs.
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

from watchfiles import PythonFilter, awatch

from conveyor_cli.dev.applied_manifests import NAME as MANIFESTS
from conveyor_cli.dev.applied_manifests import AppliedManifests
from conveyor_cli.dev.guard import guard
from conveyor_cli.dev.logs import LogReader
from conveyor_cli.dev.project import Project, find, near
from conveyor_cli.dev.proposal import proposed
from conveyor_cli.dev.screen import Screen
from conveyor_cli.dev.service_processes import ServiceProcesses
from conveyor_cli.dev.state_directory import NAME as STATE_FOLDER
from conveyor_cli.dev.state_directory import state_folder
from conveyor_cli.errors import shown
from conveyor_cli.processes import (
    LocalCluster,
    LocalProcess,
    ProcessFailedError,
    program,
    usual_or_free_port,
    wait_until,
)
from conveyor_config.manifest import SUFFIXES
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.connection import default_endpoints
from conveyor_operations.defaults import ENDPOINT_VARIABLE
from conveyor_operations.overview.listing import pipeline_statuses
from conveyor_sdk.push_client import sidecar_address

SIDECAR_VARIABLE = "SIDECAR_ENDPOINT"
ROUTER_PORT, RAFT_PORT, SIDECAR_PORT, DASHBOARD_PORT = 50_051, 50_052, 9_091, 8_080
LOOK_S = 0.1
"""Between two looks at what processes have written."""
VIEW_S = 0.5
"""Between two looks at the pipelines."""
CHANGES_MS = 500
"""So long at most until the folder is looked at, also without an event."""
SERVICES_S = 10.0
"""How long manifests wait at most for the services that are started with them."""
RETRY_S = 2.0
"""Between two attempts to apply manifests that the router has rejected."""
DRAIN_S = 5
"""How long records that are under way may take to end when everything is stopped."""

EXIT_ADDRESS = 3
"""With this code routers and sidecars end if they cannot listen."""

Stamps = frozenset[tuple[Path, int, int]]


class PortTakenError(ProcessFailedError):
    """A port that was free is not any more."""


class DevSession:
    """Everything that runs for one path.

    Args:
        path: A folder, or a file in it.
        screen: Where everything is said.
        port: Chooses a port, from the usual one.
    """

    def __init__(
        self, path: Path, screen: Screen, port: Callable[[int], int] = usual_or_free_port
    ) -> None:
        self._path = path
        self._port = port
        self._screen = screen
        self._folder = find(path).folder
        self._cluster = LocalCluster(self._folder / STATE_FOLDER)
        self._stamps: dict[Path, Stamps] = {}
        self._renewing: dict[Path, asyncio.Task[None]] = {}
        self._applied: Stamps | None = None
        self._proposed = ""
        self._spoken: set[str] = set()
        """Processes that have run; what they say while they end is read later."""
        self._apply_until = 0.0
        self._retry_at = 0.0

    async def run(self, stopping: asyncio.Event) -> None:
        """Start everything, keep up with the folder until told to stop, stop everything.

        Raises:
            PortTakenError: another program was quicker; other ports will do.
            ProcessFailedError: the router or the sidecar does not run.
        """
        with (
            state_folder(self._folder) as state,
            # A socket's path may have a hundred bytes, and the folder's own may be longer.
            tempfile.TemporaryDirectory(prefix="conveyor-") as sockets,
            guard() as self._guard,
            self._cluster,
        ):
            self._logs = LogReader(state / "logs")
            beside = self._define(Path(sockets) / "services")
            async with (
                ServiceProcesses(self._cluster, Path(sockets), beside) as self._services,
                LeaderChannel([self._cluster.endpoints]) as channel,
            ):
                self._admin = RouterAdminClient(channel)
                record = state / "pipelines.json"
                self._manifests = AppliedManifests(self._admin, self._screen, record)
                await self._until(stopping)
                self._screen.say("conveyor", f"stopping; what was done stays in {STATE_FOLDER}")
                await self._stop()
        self._screen.say("conveyor", "stopped")

    def kill(self) -> None:
        """End every process at once, whatever it has in hand."""
        for process in self._cluster.processes.values():
            if process.running:
                process.kill()

    def _define(self, endpoints: Path) -> dict[str, str]:
        """Define router and sidecar; return what tells services of them."""
        router, raft = self._port(ROUTER_PORT), self._port(RAFT_PORT)
        address = f"127.0.0.1:{router}"
        self._dashboard = f"127.0.0.1:{self._port(DASHBOARD_PORT)}"
        self._cluster.router_addresses = [address]
        # Its own: `config/router.yaml` of this directory may be that of a cluster.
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
            [port],  # which is its own, so that it looks at sockets alone
            {
                "CONVEYOR_DISCOVERY__SOCKETS": str(endpoints),
                "CONVEYOR_DISCOVERY__INTERVAL_MS": "500",
                "CONVEYOR_DATA_PLANE__DRAIN_TIMEOUT_MS": str(DRAIN_S * 1_000),
                "CONVEYOR_LOG__FORMAT": "text",
                "HEARTBEAT_INTERVAL_SECS": "1",
                "LISTEN_HOST": "127.0.0.1",
                "NAMESPACE": "default",
                # One of another folder, whose router had this port before, may still say its
                # farewell here; it must not speak for this one.
                "SIDECAR_ID": f"dev-{zlib.crc32(bytes(self._folder)):08x}",
            },
        )
        self._beside = f"127.0.0.1:{port}"
        return {SIDECAR_VARIABLE: self._beside, ENDPOINT_VARIABLE: address}

    async def _until(self, stopping: asyncio.Event) -> None:
        """Do everything at the same time until the end is asked for."""
        async with asyncio.TaskGroup() as tasks:
            working = [
                tasks.create_task(work)
                for work in (self._follow_logs(), self._begin(), self._follow_processes())
            ]
            await stopping.wait()
            for task in working:
                task.cancel()

    async def _begin(self) -> None:
        """Start router and sidecar, and keep up with the folder."""
        self._router.start()
        self._sidecar.start()
        self._guard.watch(self._sidecar.pid, self._router.pid)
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
            # However long a busy machine takes: `_follow_processes` tells if the router has ended.
            await wait_until(self._leads, "the router to lead", timeout_seconds=math.inf)
            self._screen.say("dashboard", f"http://{self._dashboard}")
            tasks.create_task(self._follow_pipelines())

    async def _leads(self) -> bool:
        with contextlib.suppress(ControlError):
            return bool((await self._admin.cluster_status()).leader_id)
        return False

    async def _keep_up(self) -> None:
        """Compare the folder with what runs, now and after each change."""
        while True:
            await self._compare()
            folders = self._folders()
            wanted = PythonFilter(extra_extensions=SUFFIXES)
            events = awatch(
                *folders,
                watch_filter=wanted,
                recursive=False,
                rust_timeout=CHANGES_MS,
                yield_on_timeout=True,
            )
            async with contextlib.aclosing(events):
                async for _ in events:
                    await self._compare()
                    if self._folders() != folders:
                        break

    def _folders(self) -> set[Path]:
        """Return where files are that services are made of."""
        files = {file for stamps in self._stamps.values() for file, _, _ in stamps}
        return {self._folder, *(file.parent for file in files if file.exists())}

    async def _compare(self) -> None:
        """Renew what is other than when it was started or applied."""
        project = find(self._path)
        for file in project.programs:
            if file.exists() and self._stamps.get(file) != self._present(file):
                former = self._renewing.get(file)
                self._renewing[file] = self._tasks.create_task(self._renew(file, former))
                await asyncio.sleep(0)  # it notes first what it begins with
        for file in [file for file in self._stamps if file not in project.programs]:
            del self._stamps[file]
            await self._services.stop(file)
            self._screen.say(file.name, "is gone, and its services with it")
        manifests = _stamps_of(project.manifests)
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

    def _is_loading(self) -> bool:
        return any(not task.done() for task in self._renewing.values())

    async def _services_are_known(self) -> bool:
        """Whether the router knows all services; without them a manifest has many warnings."""
        if self._is_loading():
            return False
        with contextlib.suppress(ControlError):
            known = [one.service for one in (await self._admin.list("Service")).resources]
            here = str(self._services.endpoints)  # not those of the last run
            names = {one.description.name for one in known if here in one.endpoint}
            # A push source is known once its pipeline runs.
            served = {name for kind, name in self._services.services if kind != "source.push"}
            return served <= names
        return False

    def _present(self, file: Path) -> Stamps:
        """Return the stamps of the files that a program was made of when it was last loaded."""
        return _stamps_of({file, *(one for one, _, _ in self._stamps.get(file, ()))})

    async def _renew(self, file: Path, former: asyncio.Task[None] | None) -> None:
        """Start the file as it is now; a former text that is still being loaded is given up."""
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
            goes_on = "its services go on as they were before the change"
            waits = "none of its services runs; it is tried again when it changes"
            text = goes_on if self._services.run_from(file) else waits
            self._screen.say(file.name, text, "yellow")
            return
        names = ", ".join(f"{kind} {name}" for kind, name in loaded.services)
        self._screen.say(file.name, f"{'started' if first else 'started again'}: {names}")

    def _propose(self, project: Project) -> None:
        """Show how the services could be joined, once for each set of services."""
        stem = self._path.stem if self._path.suffix == ".py" else project.folder.absolute().name
        text = proposed(stem, self._services.services)
        if text == self._proposed:
            return
        self._proposed = text
        if not text:
            return
        draft = self._cluster.directory / "proposed.yaml"
        draft.write_text(text)
        kept = project.folder / "pipeline.yaml"
        self._screen.say(MANIFESTS, "there is none; this one would join the services:", "yellow")
        self._screen.say(MANIFESTS, text)
        command = shlex.join(["cp", str(near(draft)), str(near(kept))])
        self._screen.say(MANIFESTS, f"to keep it, and run it at once: {command}", "yellow")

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
            await asyncio.sleep(LOOK_S)

    def _say_output(self) -> None:
        """Show what services have written since the last look."""
        self._spoken |= {one.name for one in self._cluster.processes.values()}
        services = sorted(self._spoken - {self._router.name, self._sidecar.name})
        for name, line in self._logs.lines(services):
            self._screen.say(name, shown(line.expandtabs()))

    async def _follow_processes(self) -> None:
        """Tell of services that have ended; without router or sidecar there is nothing to go on."""
        while True:
            await asyncio.sleep(LOOK_S)
            for process in (self._router, self._sidecar):
                if process.exit_code == EXIT_ADDRESS:
                    raise PortTakenError(_why_ended(process))
                if process.exit_code is not None:
                    raise ProcessFailedError(_why_ended(process))
            for file, code in self._services.ended():
                text = f"ended with code {code}; it is started again when the file changes"
                self._screen.say(file.name, text, "red")

    async def _stop(self) -> None:
        """Stop reading first: records that are under way end while the services are there."""
        await asyncio.to_thread(self._sidecar.stop, DRAIN_S + 5.0)
        await self._services.stop_all()
        self._say_output()
        if self._router.running:  # it does not if somebody has insisted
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
    return f"{process.name} ended with code {process.exit_code}:\n{process.tail(5)}"
