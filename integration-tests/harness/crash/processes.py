"""Processes forked from a server that has already imported everything.

A sidecar needs two seconds of CPU time for its imports, and a case has eight processes. Python's
fork server imports once and forks in milliseconds, so every case can have fresh processes.
"""

from __future__ import annotations

import ctypes
import multiprocessing
import os
import signal
import subprocess
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any

from conveyor_cli.processes import LocalProcess

_SERVER = multiprocessing.get_context("forkserver")
_SERVER.set_forkserver_preload(["harness.crash.roles"])
_PARENT_DEATH = 1  # PR_SET_PDEATHSIG of prctl(2)


class _Child:
    """A forked process with the interface of `subprocess.Popen`."""

    def __init__(self, process: BaseProcess) -> None:
        self._process = process
        self.pid = process.pid

    def poll(self) -> int | None:
        return self._process.exitcode

    def wait(self, timeout: float | None = None) -> int:
        self._process.join(timeout)
        if self._process.exitcode is None:
            raise subprocess.TimeoutExpired(str(self._process.name), timeout or 0.0)
        return self._process.exitcode


@dataclass
class ForkedProcess(LocalProcess):
    """A local process that runs a function instead of a command."""

    target: Callable[..., None] = lambda: None
    arguments: tuple[Any, ...] = ()

    def start(self) -> None:
        """Start it."""
        self.log.parent.mkdir(parents=True, exist_ok=True)
        process = _SERVER.Process(
            target=_begin,
            name=self.name,
            args=(self.log, dict(self.environment), self.target, self.arguments),
            daemon=True,
        )
        process.start()
        self._process = _Child(process)  # type: ignore[assignment]


def _begin(
    log: Path, environment: Mapping[str, str], target: Callable[..., None], arguments: Any
) -> None:
    ctypes.CDLL(None).prctl(_PARENT_DEATH, signal.SIGKILL)
    os.setsid()
    output = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    os.dup2(output, 1)
    os.dup2(output, 2)
    os.environ.update(environment)
    target(*arguments)
