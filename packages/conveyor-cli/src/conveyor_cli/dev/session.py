"""One run of `conveyor dev`: keep what runs in step with the project's files.

After every file change, the whole directory is compared with what is running, so the order and
number of events do not matter. A file that cannot be loaded or applied leaves the running version
untouched.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import shlex
import site
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

from watchfiles import PythonFilter, awatch

from conveyor_cli.dev.applied_manifests import NAME as MANIFESTS
from conveyor_cli.dev.local_session import VIEW_S, LocalSession, Ports, Setup
from conveyor_cli.dev.project import Project, ProjectError, find, modules_of, near
from conveyor_cli.dev.project_router import SIDECAR_VARIABLE
from conveyor_cli.dev.proposal import proposed
from conveyor_cli.dev.screen import Screen
from conveyor_cli.errors import shown
from conveyor_cli.manifests import connectors_in
from conveyor_cli.processes import (
    exit_text,
)
from conveyor_config import ConfigError, load_manifests
from conveyor_config.manifest import SUFFIXES
from conveyor_grpc.errors import ControlError
from conveyor_operations.connection import default_endpoints
from conveyor_operations.defaults import ENDPOINT_VARIABLE
from conveyor_sdk.push_client import sidecar_address

CHANGES_MS = 500
"""The directory is scanned at least this often, even without a file event."""
SERVICES_S = 10.0
"""How long manifests wait for the services that start with them."""
RETRY_S = 2.0
"""The interval between attempts to apply rejected manifests."""

Stamps = frozenset[tuple[Path, int, int]]


class DevSession(LocalSession):
    """Reloads programs and manifests, and stops without a signal if `.env` has changed.

    Args:
        setup: What to run.
        screen: Receives all output.
        port: Chooses the ports.
        path: The project directory, or a file in it.
        dotenv: The variables from `.env` that the processes have.
        reread: Returns the variables that are in `.env` now.
    """

    drain_s = 5
    log_format = "text"

    def __init__(
        self,
        setup: Setup,
        screen: Screen,
        port: Ports,
        *,
        path: Path,
        dotenv: Mapping[str, str],
        reread: Callable[[], Mapping[str, str]],
    ) -> None:
        super().__init__(setup, screen, port)
        self._path = path
        self._dotenv = dotenv
        self._reread = reread
        self._env_stamps = _stamps_of([self._directory / ".env"])
        self._project = setup.project
        self._project_error = ""
        self._stamps: dict[Path, Stamps] = {}
        self._renewing: dict[Path, asyncio.Task[None]] = {}
        self._failed: dict[Path, str] = {}
        """The error of each program whose current version cannot be loaded."""
        self._installed = _installed()
        self._applied: Stamps | None = None
        self._searched: Stamps | None = None
        """The manifests that were last searched for connectors."""
        self._proposed = ""
        self._apply_until = 0.0
        self._retry_at = 0.0

    async def _work(self) -> None:
        self._router.start()
        self._sidecar.start()
        self._guard_processes()
        router, sidecar = self._addresses
        found = default_endpoints().replace("localhost", "127.0.0.1") == router
        hint = "" if found else f"; outside the project: export {ENDPOINT_VARIABLE}={router}"
        self._screen.say("router", f"started at {router}{hint}")
        found = sidecar_address(os.environ) == sidecar
        hint = "" if found else f"; for applications that push: export {SIDECAR_VARIABLE}={sidecar}"
        self._screen.say("sidecar", f"started{hint}")
        if self._dotenv:
            self._screen.say(".env", "loaded")
        self._report_ignored(self._project)
        async with asyncio.TaskGroup() as self._tasks:
            self._tasks.create_task(self._keep_up())
            await self._wait_for_router()
            while True:
                with contextlib.suppress(ControlError):
                    self._screen.show(await self._statuses())
                await asyncio.sleep(VIEW_S)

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
        self._follow_env()
        project = self._search()
        await self._follow_programs(project)
        manifests = _stamps_of(project.manifests)
        await self._follow_connectors(project, manifests)
        now = asyncio.get_running_loop().time()
        if manifests == self._applied:
            if now >= self._retry_at:
                self._retry_at = now + RETRY_S
                await self._manifests.retry()
        elif not self._has_only_failures() and await self._leads():
            now = asyncio.get_running_loop().time()
            self._apply_until = self._apply_until or now + SERVICES_S
            # Applying before the services are registered would print many warnings.
            is_ready = not self._is_loading() and await self._services_are_known()
            if is_ready or now > self._apply_until:
                self._apply_until = 0.0
                settled = await self._manifests.apply(project.manifests)
                self._applied = manifests if settled else None
        if not project.manifests and not self._is_loading():
            self._propose(project)

    def _follow_env(self) -> None:
        """Stop if a variable has changed, because every process may depend on it."""
        former, self._env_stamps = self._env_stamps, _stamps_of([self._directory / ".env"])
        try:
            if former != self._env_stamps and self._reread() != self._dotenv:
                self._screen.say(".env", "changed; restarting everything")
                self._stopping.set()
        except ProjectError as error:
            self._screen.say(".env", f"{shown(error.message)}; the previous values apply", "red")

    def _search(self) -> Project:
        """Return the project's contents, or the previous ones if `pyproject.toml` is invalid."""
        try:
            project = find(self._path, self._directory)
        except ProjectError as error:
            if error.message != self._project_error:
                self._screen.say("conveyor", shown(error.message), "red")
            self._project_error = error.message
            return self._project
        if project.ignored != self._project.ignored:
            self._report_ignored(project)
        self._project, self._project_error = project, ""
        return project

    async def _follow_programs(self, project: Project) -> None:
        former, self._installed = self._installed, _installed()
        for file in project.programs:
            may_load_now = file in self._failed and former != self._installed
            if file.exists() and (may_load_now or self._stamps.get(file) != self._present(file)):
                loading = self._renewing.get(file)
                self._renewing[file] = self._tasks.create_task(self._renew(file, loading))
                await asyncio.sleep(0)  # Let the task record the file's current stamps.
        for file in [file for file in self._stamps if file not in project.programs]:
            self._renewing.pop(file).cancel()
            self._failed.pop(file, None)
            del self._stamps[file]
            await self._services.stop(file)
            self._screen.say(self._services.name(file), "removed; its services have stopped")

    def _has_only_failures(self) -> bool:
        """Return whether a first apply would only bury the load errors under warnings."""
        is_first = not (self._cluster.directory / "pipelines.json").exists()
        return is_first and bool(self._failed) and not (self._services.services or self._host)

    async def _follow_connectors(self, project: Project, manifests: Stamps) -> None:
        """Start the connector host once a manifest names a connector, and follow its policy."""
        changed, self._searched = manifests != self._searched, manifests
        named: set[tuple[str, str]] = set()
        if changed:
            with contextlib.suppress(ConfigError):  # Applying the manifests reports it.
                named = connectors_in(load_manifests(project.manifests))
        if named and self._host is None:
            self._host = self._define_host()
        if self._host is not None:
            await self._host.follow_policy(revive=changed)
            self._guard_processes()
            self._host.report_missing_drivers(named)

    def _is_loading(self) -> bool:
        return any(not task.done() for task in self._renewing.values())

    def _present(self, file: Path) -> Stamps:
        """Return the current stamps of the files that the program used when it was last loaded."""
        return _stamps_of({*modules_of(file), *(one for one, _, _ in self._stamps.get(file, ()))})

    async def _renew(self, file: Path, former: asyncio.Task[None] | None) -> None:
        """Start the file's current version, cancelling any earlier version that is still
        loading.
        """
        name, stamps = self._services.name(file), self._stamps.get(file)
        begun = self._stamps[file] = self._present(file)
        if former is not None and not former.done():
            former.cancel()
            await asyncio.wait([former])
        loaded = await self._services.renew(file)
        known = {one for one, _, _ in begun}
        self._stamps[file] = begun | _stamps_of(set(loaded.files) - known)
        reported = self._failed.pop(file, "")
        if not loaded.error:
            verb = "started" if stamps is None else "restarted"
            self._screen.say(name, f"{verb}: {loaded.names}")
            return
        same = [other for other, error in self._failed.items() if _same(error, loaded.error)]
        self._failed[file] = loaded.error
        if (reported, stamps) == (loaded.error, begun):  # Another package was installed.
            return
        error = f"has the same error as {self._services.name(same[0])}" if same else loaded.error
        self._screen.say(name, shown(error), "red")
        resumes = "the previous version of its services keeps running"
        waits = "its services are not running; the file is reloaded when it changes"
        self._screen.say(name, resumes if self._services.run_from(file) else waits, "yellow")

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

    def _check_processes(self) -> None:
        """Report services that have exited. Fail if the router or the sidecar has exited."""
        for process in (self._router, self._sidecar):
            if process.exit_code is not None:
                raise self._failure(process)
        if self._host is not None:
            self._host.report_exit()
        for file, code in self._services.ended():
            text = f"{exit_text(code)}; it restarts when the file changes"
            self._screen.say(self._services.name(file), text, "red")


def _same(error: str, other: str) -> bool:
    """Return whether two errors differ at most in the `FILE:LINE: ` that they start with."""
    return len({re.sub(r"^\S+:\d+: ", "", one) for one in (error, other)}) == 1


def _installed() -> Stamps:
    """Return stamps that change when a package is installed."""
    return _stamps_of(map(Path, site.getsitepackages()))


def _stamps_of(files: Iterable[Path]) -> Stamps:
    found = set()
    for file in files:
        with contextlib.suppress(OSError):
            status = file.stat()
            found.add((file, status.st_mtime_ns, status.st_size))
    return frozenset(found)
