"""Processes that are forked from a server which has already imported Conveyor.

A router or a sidecar needs up to two seconds of CPU time for its imports, and a test starts about
ten processes. Python's fork server imports once and forks in milliseconds, so every test can have
a cluster of its own.

A forked process has the command line and the initial environment of the fork server, as far as
`/proc` shows them. A test that inspects those uses a plain `LocalCluster`.
"""

from __future__ import annotations

import atexit
import contextlib
import ctypes
import gc
import multiprocessing.connection
import os
import pkgutil
import runpy
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from multiprocessing import forkserver
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any

from conveyor_cli import commands
from conveyor_cli.processes import LocalCluster, LocalProcess, ProcessFailedError

_SERVER = multiprocessing.get_context("forkserver")
_MODULES = [
    "conveyor_sdk",  # It configures gRPC, so it comes first.
    "conveyor_router.main",
    "conveyor_sidecar.main",
    "conveyor_sdk._runtime.server",
    "conveyor_connectors.host.main",
    "conveyor_cli.main",
    "conveyor_cli.processes",
    *(module.name for module in pkgutil.iter_modules(commands.__path__, f"{commands.__name__}.")),
]
_READ_AT_START = ("PYTHON", "LD_", "GRPC_DNS", "GRPC_TRACE", "GRPC_VERBOSITY", "GRPC_ENABLE_FORK")
_READ_AT_START += ("OTEL_PYTHON", "CONVEYOR_NATIVE", "LANG", "LC_", "TZ", "MALLOC")
"""Prefixes of the variables that the interpreter or an import reads, before any fork."""
_SET_BY_IMPORTS = ("GRPC_VERBOSITY", "GRPC_ENABLE_FORK_SUPPORT")
_PARENT_DEATH = 1  # PR_SET_PDEATHSIG of prctl(2)
_POLLING = threading.Lock()
"""The exit code arrives through a pipe. Of two threads that read it, one would get nothing."""


def preload(*modules: str) -> None:
    """Make the fork server import further modules. Call this before the first process starts."""
    _MODULES.extend(modules)
    _SERVER.set_forkserver_preload(_MODULES)


preload()


class _Child:
    """A forked process with the interface of `subprocess.Popen`."""

    def __init__(self, process: BaseProcess) -> None:
        self._process = process
        self.pid = process.pid

    def poll(self) -> int | None:
        with _POLLING:
            return self._process.exitcode

    def wait(self, timeout: float | None = None) -> int:
        multiprocessing.connection.wait([self._process.sentinel], timeout)
        if (code := self.poll()) is None:
            raise subprocess.TimeoutExpired(self._process.name, timeout or 0.0)
        return code


@dataclass
class ForkedProcess(LocalProcess):
    """A local process that runs `target`, or else its command.

    The command is executed in the usual way if a fork could not behave like it: if it is not a
    Python program of this environment, or if it sets a variable that is read at start-up.
    """

    target: Callable[..., None] | None = None
    arguments: tuple[Any, ...] = ()

    def start(self) -> None:
        """Start the process. Raise `ProcessFailedError` if it is already running."""
        target, arguments = self.target, self.arguments
        if target is None:
            if not self._can_fork():
                super().start()
                return
            target, arguments = _run_python, (_python_arguments(self.command),)
        if self.running:
            raise ProcessFailedError(f"{self.name} is already running as process {self.pid}")
        self.log.parent.mkdir(parents=True, exist_ok=True)
        outputs = (self.output or self.log, self.log)
        for file in outputs:
            file.touch()
        inherited = {k: v for k, v in os.environ.items() if k not in self.withheld}
        place = (self.directory or Path.cwd(), outputs, {**inherited, **self.environment})
        process = _SERVER.Process(
            target=_begin, name=self.name, args=(*place, target, arguments), daemon=True
        )
        with _POLLING:  # Starting a process polls all others.
            process.start()
        self._process = _Child(process)  # type: ignore[assignment]

    def _can_fork(self) -> bool:
        is_usual = all(
            os.environ.get(name) == value or name == "PYTHONPATH"
            for name, value in self.environment.items()
            if name.startswith(_READ_AT_START)
        )
        return is_usual and not self.inherits_output and bool(_python_arguments(self.command))

    def _signal(self, number: signal.Signals) -> None:
        # The fork server reaps the process a moment before it reports the exit.
        with contextlib.suppress(ProcessLookupError):
            super()._signal(number)


class ForkingCluster(LocalCluster):
    """A local cluster whose processes are forked."""

    def add(
        self, name: str, command: Sequence[str], environment: Mapping[str, str] | None = None
    ) -> LocalProcess:
        """Define a process without starting it."""
        usual = super().add(name, command, environment)
        self.processes[name] = ForkedProcess(name, command, usual.log, usual.environment)
        return self.processes[name]


def _python_arguments(command: Sequence[str]) -> list[str]:
    """Return the script or `-m MODULE` with its arguments, or nothing for any other command."""
    program, *arguments = map(str, command)
    if program == sys.executable:
        return arguments if arguments[0] == "-m" or arguments[0].endswith(".py") else []
    path = Path(program)
    is_ours = path.parent == Path(sys.executable).parent and path.name.startswith("conveyor")
    return [program, *arguments] if is_ours else []


def _begin(
    directory: Path,
    outputs: tuple[Path, Path],
    environment: Mapping[str, str],
    target: Callable[..., None],
    arguments: tuple[Any, ...],
) -> None:
    """Make this fork look like a new process, and call `target`."""
    # The fork server exits when the last copy of this pipe is closed, and Linux then kills its
    # children. So a test that is killed leaves no cluster running.
    os.close(forkserver._forkserver._forkserver_alive_fd)  # type: ignore[attr-defined]
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PARENT_DEATH, signal.SIGKILL)
    gc.freeze()  # A collection would copy every page of the imported modules.
    os.setsid()
    os.chdir(directory)
    flags = (os.O_RDONLY, os.O_WRONLY | os.O_APPEND, os.O_WRONLY | os.O_APPEND)
    for number, file in enumerate((os.devnull, *outputs)):
        if (opened := os.open(file, flags[number])) != number:
            os.dup2(opened, number)
            os.close(opened)
    defaults = {name: os.environ[name] for name in _SET_BY_IMPORTS}
    os.environ.clear()
    os.environ.update({**defaults, **environment})
    multiprocessing.current_process().daemon = False  # The program may start workers.
    multiprocessing.set_start_method(None, force=True)
    try:
        target(*arguments)
    finally:
        # multiprocessing skips these steps of an interpreter's exit. They flush the logs.
        threading._shutdown()  # type: ignore[attr-defined]
        atexit._run_exitfuncs()


def _run_python(arguments: list[str]) -> None:
    """Do what `python ARGUMENTS...` does."""
    is_module = arguments[0] == "-m"
    sys.orig_argv = [sys.executable, *arguments]
    sys.argv = arguments[is_module:]
    first = Path.cwd() if is_module else Path(arguments[0]).resolve().parent
    added = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
    sys.path[:0] = [str(first), *added]
    if is_module:
        sys.modules.pop(arguments[1], None)  # runpy warns about a module that is imported.
        runpy.run_module(arguments[1], run_name="__main__", alter_sys=True)
    else:
        runpy.run_path(arguments[0], run_name="__main__")
