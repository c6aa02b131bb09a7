"""Run routers, sidecars and services as local processes on loopback.

Use this module for demonstrations, tests and development. Each process has a name and its own log
file. It runs in its own process group, so Ctrl-C reaches only the parent, which can then stop the
processes in order. `LocalCluster` is a context manager that stops everything on exit.

Define processes with `add_routers`, `add_sidecar` and `add_service`. To inject failures, use `kill`
(SIGKILL), `stop` (SIGTERM with a timeout), `pause` and `resume` (SIGSTOP and SIGCONT). `start`
restarts a process with the same ports and data.

The classes are not thread-safe. `wait_until` does not block the event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

__all__ = [
    "LocalCluster",
    "LocalProcess",
    "ProcessFailedError",
    "free_ports",
    "usual_or_free_port",
    "wait_until",
]

LOG_TAIL_LINES = 20
CLOSE_SECONDS = 10.0


class ProcessFailedError(RuntimeError):
    """A process exited, or a wait timed out. The message includes the end of the process's log."""


def free_ports(count: int) -> list[int]:
    """Return `count` distinct loopback ports that are currently free.

    Each port is left in TIME_WAIT. For about a minute the kernel assigns it to no other socket,
    while a server that sets SO_REUSEADDR, as gRPC and asyncio do, can bind it.
    """
    with contextlib.ExitStack() as stack:
        ports = []
        for _ in range(count):
            listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            with socket.create_connection(listener.getsockname()):
                listener.accept()[0].close()
            ports.append(listener.getsockname()[1])
        return ports


def usual_or_free_port(usual: int) -> int:
    """Return the port `usual` if it is free, or else another free port."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", usual))
            probe.listen(1)
        except OSError:
            return free_ports(1)[0]
    return usual


@dataclass
class LocalProcess:
    """A process that can be started, killed and restarted.

    Attributes:
        name: A name that is unique in the cluster. It is also the name of the log file.
        command: The program and its arguments.
        environment: Variables to set in addition to the caller's.
        log: The file to which standard output and standard error are appended.
        directory: The working directory. Defaults to the caller's.
        output: A file that receives standard output instead of `log`.
        inherits_output: Whether standard output goes to the caller's instead of a file.
        withheld: The caller's variables that the process does not inherit.
    """

    name: str
    command: Sequence[str]
    log: Path
    environment: Mapping[str, str] = field(default_factory=dict)
    _process: subprocess.Popen[bytes] | None = None
    directory: Path | None = field(default=None, kw_only=True)
    output: Path | None = field(default=None, kw_only=True)
    inherits_output: bool = field(default=False, kw_only=True)
    withheld: Collection[str] = field(default=(), kw_only=True)

    def start(self) -> None:
        """Start the process. Raise `ProcessFailedError` if it is already running."""
        if self.running:
            raise ProcessFailedError(f"{self.name} is already running as process {self.pid}")
        self.log.parent.mkdir(parents=True, exist_ok=True)
        inherited = {k: v for k, v in os.environ.items() if k not in self.withheld}
        with self.log.open("ab") as log, (self.output or self.log).open("ab") as output:
            self._process = subprocess.Popen(
                list(self.command),
                stdin=subprocess.DEVNULL,
                stdout=None if self.inherits_output else output,
                stderr=log,
                cwd=self.directory,
                env={**inherited, **self.environment},
                start_new_session=True,
            )

    @property
    def pid(self) -> int:
        """The process ID of the latest start."""
        if self._process is None:
            raise ProcessFailedError(f"{self.name} was never started")
        return self._process.pid

    @property
    def running(self) -> bool:
        """Whether the process is alive. A paused process counts as alive."""
        return self._process is not None and self._process.poll() is None

    @property
    def exit_code(self) -> int | None:
        """The exit code, which is negative for a signal, or None while the process runs."""
        return self._process.poll() if self._process else None

    def kill(self) -> int:
        """Kill the process with SIGKILL, and return its process ID.

        Its children survive and are resumed if they were paused, so that they notice its death.
        """
        pid, children = self.pid, children_of(self.pid) if self.running else []
        self._signal(signal.SIGKILL)
        self._wait(None)
        for child in children:
            with contextlib.suppress(ProcessLookupError):
                os.kill(child, signal.SIGCONT)
        return pid

    def terminate(self) -> None:
        """Send SIGTERM without waiting. A paused process is resumed first."""
        self.resume()
        self._signal(signal.SIGTERM)

    def stop(self, timeout_seconds: float = 30.0) -> int:
        """Send SIGTERM, then SIGKILL after the timeout, and return the exit code."""
        self.terminate()
        return self.join(timeout_seconds)

    def join(self, timeout_seconds: float) -> int:
        """Wait for the process to exit, send SIGKILL after the timeout, and return the exit
        code.
        """
        if not self._wait(timeout_seconds):
            self._signal(signal.SIGKILL)
            self._wait(None)
        return self.exit_code or 0

    def pause(self) -> None:
        """Freeze the process and its children with SIGSTOP. Their ports stay open but silent."""
        self._signal(signal.SIGSTOP)
        self._signal_children(signal.SIGSTOP)

    def resume(self) -> None:
        """Resume the process and its children with SIGCONT."""
        self._signal_children(signal.SIGCONT)
        self._signal(signal.SIGCONT)

    def tail(self, lines: int = LOG_TAIL_LINES) -> str:
        """Return the last lines of the log."""
        if not self.log.exists():
            return ""
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-lines:])

    def _signal_children(self, number: signal.Signals) -> None:
        for child in children_of(self.pid) if self.running else ():
            os.kill(child, number)

    def _signal(self, number: signal.Signals) -> None:
        if self.running:
            os.kill(self.pid, number)

    def _wait(self, timeout_seconds: float | None) -> bool:
        """Wait for the process to exit, and return False on timeout."""
        if self._process is None:
            return True
        try:
            self._process.wait(timeout_seconds)
        except subprocess.TimeoutExpired:
            return False
        return True


def exit_text(code: int) -> str:
    """Describe an exit code, which is negative for a signal."""
    if code >= 0:
        return f"exited with code {code}"
    names = {one.value: one.name for one in signal.Signals}
    return f"was killed by {names.get(-code, f'signal {-code}')}"


def children_of(pid: int) -> list[int]:
    """Return the IDs of a running process's children. This works only on Linux."""
    found: list[int] = []
    gone = contextlib.suppress(FileNotFoundError, ProcessLookupError)  # It may exit meanwhile.
    with gone:
        for thread in list(Path(f"/proc/{pid}/task").iterdir()):
            with gone:
                found += map(int, (thread / "children").read_text().split())
    return found


async def wait_until(
    condition: Callable[[], Awaitable[bool] | bool],
    what: str,
    *,
    timeout_seconds: float = 30.0,
    needs: Sequence[LocalProcess] = (),
) -> None:
    """Poll until the condition is true.

    Args:
        condition: A function or coroutine function, called every 20 ms.
        what: A description of the condition, for the error message.
        timeout_seconds: How long to wait.
        needs: Processes that must stay alive for the condition to become true.

    Raises:
        ProcessFailedError: The wait timed out, or a needed process exited.
    """
    deadline = time.monotonic() + timeout_seconds
    while True:
        holds = condition()
        if await holds if isinstance(holds, Awaitable) else holds:
            return
        for process in needs:
            if not process.running:
                raise ProcessFailedError(
                    f"{process.name} exited with code {process.exit_code} while waiting for "
                    f"{what}; its log {process.log} ends with:\n{process.tail()}"
                )
        if time.monotonic() > deadline:
            tails = "\n".join(f"── {each.name}\n{each.tail()}" for each in needs)
            raise ProcessFailedError(
                f"timed out after {timeout_seconds:g} s waiting for {what}\n{tails}"
            )
        await asyncio.sleep(0.02)


class LocalCluster:
    """The processes of one local cluster. Leaving the context stops them all.

    Args:
        directory: The parent of `logs/` and of the processes' data directories.
        environment: Variables for every process, for example an OTLP endpoint.
    """

    def __init__(self, directory: Path, environment: Mapping[str, str] | None = None) -> None:
        self.directory = directory
        self.environment = dict(environment or {})
        self.processes: dict[str, LocalProcess] = {}
        self.router_addresses: list[str] = []

    def __enter__(self) -> LocalCluster:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()

    @property
    def endpoints(self) -> str:
        """The routers' client addresses, separated by commas as in `CLUSTER_ENDPOINT`."""
        return ",".join(self.router_addresses)

    def add(
        self, name: str, command: Sequence[str], environment: Mapping[str, str] | None = None
    ) -> LocalProcess:
        """Define a process without starting it."""
        if name in self.processes:
            raise ProcessFailedError(f"there is already a process named {name}")
        process = LocalProcess(
            name,
            command,
            self.directory / "logs" / f"{name}.log",
            {**self.environment, **(environment or {})},
        )
        self.processes[name] = process
        return process

    def add_routers(
        self,
        count: int = 3,
        *,
        election_timeout_ms: int = 1000,
        heartbeat_interval_ms: int = 200,
        environment: Mapping[str, str] | None = None,
    ) -> list[LocalProcess]:
        """Define `count` routers on free ports, named `router-1`, `router-2` and so on."""
        ports = free_ports(2 * count)
        self.router_addresses = [f"127.0.0.1:{port}" for port in ports[:count]]
        raft_addresses = [f"127.0.0.1:{port}" for port in ports[count:]]
        settings = {
            "CONVEYOR_CLUSTER__ELECTION_TIMEOUT_MS": str(election_timeout_ms),
            "CONVEYOR_CLUSTER__HEARTBEAT_INTERVAL_MS": str(heartbeat_interval_ms),
            **(environment or {}),
        }
        routers = []
        for index in range(count):
            peers = [address for address in raft_addresses if address != raft_addresses[index]]
            command = [
                program("conveyor-router"),
                f"--node-id={index + 1}",
                f"--listen-addr={self.router_addresses[index]}",
                f"--raft-addr={raft_addresses[index]}",
                f"--data-dir={self.directory / f'router-{index + 1}'}",
                *([f"--peers={','.join(peers)}"] if peers else []),
            ]
            routers.append(self.add(f"router-{index + 1}", command, settings))
        return routers

    def add_service(
        self, name: str, command: Sequence[str], environment: Mapping[str, str] | None = None
    ) -> tuple[LocalProcess, LocalProcess]:
        """Define a service on a free port, and a sidecar that discovers only that service."""
        port, sidecar_port = free_ports(2)
        beside = {"PORT": str(port), "SIDECAR_ENDPOINT": f"127.0.0.1:{sidecar_port}"}
        service = self.add(name, command, {**beside, **(environment or {})})
        return service, self.add_sidecar(f"{name}-sidecar", sidecar_port, [port], environment)

    def add_sidecar(
        self,
        name: str,
        port: int,
        service_ports: Sequence[int],
        environment: Mapping[str, str] | None = None,
    ) -> LocalProcess:
        """Define a sidecar on `port` that scans from the lowest to the highest service port."""
        return self.add(
            name,
            [program("conveyor-sidecar")],
            {
                "SIDECAR_ID": name,
                "POD_NAME": name,
                "CLUSTER_ENDPOINT": self.endpoints,
                "GRPC_PORT": str(port),
                "DISCOVERY_START_PORT": str(min(service_ports)),
                "DISCOVERY_END_PORT": str(max(service_ports)),
                "CONVEYOR_DATA_DIR": str(self.directory / name),
                **(environment or {}),
            },
        )

    def start(self) -> None:
        """Start every process that is not running."""
        for process in self.processes.values():
            if not process.running:
                process.start()

    def close(self) -> None:
        """Stop all services and sidecars concurrently, and then all routers."""
        routers = [each for name, each in self.processes.items() if name.startswith("router-")]
        others = [each for each in self.processes.values() if each not in routers]
        for group in (others, routers):
            for process in group:
                process.terminate()
            deadline = time.monotonic() + CLOSE_SECONDS
            for process in group:
                process.join(max(0.1, deadline - time.monotonic()))


def program(name: str) -> str:
    """Return the path of a Conveyor program in the current Python environment."""
    path = Path(sys.executable).with_name(name)
    if not path.exists():
        raise ProcessFailedError(
            f"{name} is not installed in the environment of {sys.executable}; see docs/install.md"
        )
    return str(path)
