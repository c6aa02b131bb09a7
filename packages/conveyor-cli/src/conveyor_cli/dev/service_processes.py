"""Run each service file in its own process, and replace it once a new version has loaded.

The processes run `service_program`, which connects to the control socket and sends one line of JSON
with the file's services or its load error. It starts serving when it receives a reply.
"""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType

from conveyor_cli.processes import LocalCluster, LocalProcess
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
        files: The file, and the files that it imports from its directory.
        error: Why the file cannot be served, or an empty string.
    """

    services: tuple[tuple[str, str], ...]
    files: tuple[Path, ...]
    error: str = ""


@dataclass(slots=True)
class _Running:
    """The process that serves one version of a file."""

    process: LocalProcess
    endpoint: Path
    loaded: Loaded


_Expected = asyncio.Future[tuple[Loaded, asyncio.StreamWriter]]


class ServiceProcesses:
    """The processes of all service files.

    Args:
        cluster: Owns the processes, so that none outlives it.
        sockets: A private directory with a short path. The sidecar discovers services in its
            subdirectory `endpoints`.
        environment: Variables for every process.
    """

    def __init__(
        self, cluster: LocalCluster, sockets: Path, environment: Mapping[str, str]
    ) -> None:
        self._cluster = cluster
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

    def run_from(self, file: Path) -> bool:
        """Return whether any version of the file is running."""
        return file in self._running

    def ended(self) -> Iterator[tuple[Path, int]]:
        """Yield each file whose process has exited unexpectedly, once, with its exit code."""
        for file, one in list(self._running.items()):
            if not one.process.running:
                del self._running[file]
                self._forget(one.process)
                yield file, one.process.exit_code or 0

    async def renew(self, file: Path) -> Loaded:
        """Load the file's current version and, if that succeeds, replace the running one.

        An error in the file is returned in `Loaded.error`, and the previous version keeps running.
        """
        self._starts += 1
        key = f"{file.name}-{self._starts}"
        endpoint = self.endpoints / str(self._starts)
        log = self._cluster.directory / "logs" / f"{file.name}.log"
        module = "conveyor_cli.dev.service_program"
        command = [sys.executable, "-m", module, str(file), str(self._control), key, str(endpoint)]
        process = LocalProcess(file.name, command, log, self._environment)
        self._cluster.processes[key] = process
        expected: _Expected = asyncio.get_running_loop().create_future()
        self._expected[key] = expected
        try:
            process.start()
            while not expected.done() and process.running:
                await asyncio.wait([expected], timeout=POLL_S)
            await asyncio.wait([expected], timeout=LAST_WORDS_S)
            if not expected.done():
                error = f"exited with code {process.exit_code} before it started serving"
                return Loaded((), (file,), error)
            loaded, writer = expected.result()
            if not loaded.error:
                await self.stop(file)
                writer.write(b"\n")
                await writer.drain()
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
            self._forget(former.process)
            for endpoint in (former.endpoint, *self.endpoints.glob(f"{former.endpoint.name}-*")):
                endpoint.unlink(missing_ok=True)

    async def stop_all(self) -> None:
        """Stop all processes concurrently."""
        await asyncio.gather(*map(self.stop, list(self._running)))

    def _forget(self, process: LocalProcess) -> None:
        names = [name for name, one in self._cluster.processes.items() if one is process]
        for name in names:
            del self._cluster.processes[name]

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Receive a process's report. The connection stays open until either side exits."""
        said = json.loads(await reader.readline() or b"{}")
        expected = self._expected.get(said.get("key", ""))
        if expected is None or expected.done():
            writer.close()
            return
        services = tuple((kind, name) for kind, name in said.get("services", ()))
        files = tuple(Path(file) for file in said["files"])
        expected.set_result((Loaded(services, files, said.get("error", "")), writer))
        await reader.read()
        writer.close()


async def _end(process: LocalProcess) -> None:
    if process.running:
        process.terminate()
        await asyncio.to_thread(process.join, STOP_S)
