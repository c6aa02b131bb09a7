"""Run each program in its own process, and replace it once a new version has loaded.

The processes run `service_program`, which connects to the control socket and sends one line of JSON
with the file's services or its load error. It starts serving when it receives a reply.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType

from conveyor_cli.dev.logs import log_file
from conveyor_cli.dev.project import modules_of
from conveyor_cli.processes import LocalCluster, LocalProcess, exit_text
from conveyor_sdk.carrier.accepting import stop_accepting

STOP_S = 10.0
POLL_S = 0.05
LAST_WORDS_S = 0.2
"""How long to wait for a report that arrives after its process has exited."""
SAID_BYTES_MAX = 16 * 1024 * 1024
"""The size limit for a process's report, which may contain a long stack trace."""


@dataclass(frozen=True, slots=True)
class Loaded:
    """The result of executing a service file.

    Attributes:
        services: The kind and name of each service, in file order.
        files: The project's files that the program has imported.
        error: Why the file cannot be served, or an empty string.
    """

    services: tuple[tuple[str, str], ...]
    files: tuple[Path, ...]
    error: str = ""

    @property
    def names(self) -> str:
        """The services, as a list for the user."""
        return ", ".join(f"{kind} {name}" for kind, name in self.services)


@dataclass(slots=True)
class _Running:
    """The process that serves one version of a file."""

    process: LocalProcess
    endpoint: Path
    loaded: Loaded


_Expected = asyncio.Future[tuple[Loaded, asyncio.StreamWriter]]


class ServiceProcesses:
    """The processes of all programs. Each `file` is a Python file or a package directory.

    Args:
        cluster: Owns the processes, so that none outlives it.
        directory: The project directory.
        sockets: A private directory with a short path. The sidecar discovers services in its
            subdirectory `endpoints`.
        environment: Variables for every process.
    """

    def __init__(
        self, cluster: LocalCluster, directory: Path, sockets: Path, environment: Mapping[str, str]
    ) -> None:
        self._cluster = cluster
        self._directory = directory
        self._control = sockets / "control"
        self.endpoints = sockets / "services"
        self._environment = {**environment, "PYTHONUNBUFFERED": "1"}
        self._running: dict[Path, _Running] = {}
        self._expected: dict[str, _Expected] = {}
        self._server: asyncio.Server | None = None
        self._starts = 0

    async def __aenter__(self) -> ServiceProcesses:
        self.endpoints.mkdir()
        self._server = await asyncio.start_unix_server(
            self._connected, self._control, limit=SAID_BYTES_MAX
        )
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._server is not None:
            await stop_accepting(self._server)

    @property
    def services(self) -> list[tuple[str, str]]:
        """The kind and name of each running service, ordered by file."""
        running = sorted(self._running.items())
        return [service for _, one in running for service in one.loaded.services]

    def name(self, file: Path) -> str:
        """Return a program's name in the output. A package's cannot be taken for `sidecar`."""
        return f"{file.relative_to(self._directory)}{'' if file.suffix == '.py' else '/'}"

    def run_from(self, file: Path) -> bool:
        """Return whether any version of the file is running."""
        return file in self._running

    def ended(self) -> Iterator[tuple[Path, int]]:
        """Yield each file whose process has exited unexpectedly, once, with its exit code."""
        for file, one in list(self._running.items()):
            if not one.process.running:
                del self._running[file]
                self._release(one)
                yield file, one.process.exit_code or 0

    async def renew(self, file: Path) -> Loaded:
        """Load the file's current version and, if that succeeds, replace the running one.

        An error in the file is returned in `Loaded.error`, and the previous version keeps running.
        """
        self._starts += 1
        key = f"{file.name}-{self._starts}"
        endpoint = self.endpoints / str(self._starts)
        name = self.name(file)
        log = log_file(self._cluster.directory / "logs", name)
        arguments = (self._directory, file, *modules_of(file), self._control, key, endpoint)
        module = "conveyor_cli.dev.service_program"
        command = [sys.executable, "-P", "-m", module, *map(str, arguments)]
        process = LocalProcess(name, command, log, self._environment)
        self._cluster.processes[key] = process
        expected: _Expected = asyncio.get_running_loop().create_future()
        self._expected[key] = expected
        try:
            process.start()
            while not expected.done() and process.running:
                await asyncio.wait([expected], timeout=POLL_S)
            await asyncio.wait([expected], timeout=LAST_WORDS_S)
            if not expected.done():
                error = f"{exit_text(process.exit_code or 0)} before it started serving"
                return Loaded((), (), error)
            loaded, writer = expected.result()
            if not loaded.error:
                await self.stop(file)
                writer.write(b"\n")
                self._running[file] = _Running(process, endpoint, loaded)
            return loaded
        finally:
            del self._expected[key]
            if self._running.get(file) is None or self._running[file].process is not process:
                await _end(process)
                self._forget(process)

    async def stop(self, file: Path) -> None:
        """Stop the file's process gracefully."""
        former = self._running.pop(file, None)
        if former is not None:
            await _end(former.process)
            self._release(former)

    async def stop_all(self) -> None:
        """Stop all processes concurrently."""
        await asyncio.gather(*map(self.stop, list(self._running)))

    def _release(self, ended: _Running) -> None:
        self._forget(ended.process)
        for endpoint in (ended.endpoint, *self.endpoints.glob(f"{ended.endpoint.name}-*")):
            endpoint.unlink(missing_ok=True)

    def _forget(self, process: LocalProcess) -> None:
        names = [name for name, one in self._cluster.processes.items() if one is process]
        for name in names:
            del self._cluster.processes[name]

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Receive a process's report. The connection stays open until either side exits."""
        # A process that dies resets the connection or cuts its report short. Python 3.11 prints a
        # traceback for a handler that is cancelled.
        ended = contextlib.suppress(ConnectionError, ValueError, asyncio.CancelledError)
        with contextlib.closing(writer), ended:
            said = json.loads(await reader.readline())
            expected = self._expected.get(said["key"])
            if expected is None or expected.done():
                return
            services = tuple((kind, name) for kind, name in said.get("services", ()))
            files = tuple(Path(file) for file in said["files"])
            expected.set_result((Loaded(services, files, said.get("error", "")), writer))
            await reader.read()


async def _end(process: LocalProcess) -> None:
    if process.running:
        process.terminate()
        await asyncio.to_thread(process.join, STOP_S)
