"""A server process that a test can start, kill and start again."""

from __future__ import annotations

import os
import pwd
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Self

START_TIMEOUT_S = 90.0
STOP_TIMEOUT_S = 30.0
MEMORY = "/dev/shm"
MEMORY_MIN = 6 << 30


def unprivileged() -> dict[str, Any]:
    """Return the `subprocess` arguments for a program that rejects being run as root."""
    if os.geteuid() != 0:
        return {}
    account = pwd.getpwnam("nobody")
    return {"user": account.pw_uid, "group": account.pw_gid, "extra_groups": []}


@contextmanager
def server_directory(name: str, *, in_memory: bool = False) -> Iterator[Path]:
    """Yield a temporary directory that an unprivileged server can write, unlike pytest's.

    With `in_memory`, it is in a memory file system if the machine has a large one.
    """
    account = unprivileged()
    # nox points TMPDIR into the checkout, which another user may be unable to reach.
    parent = "/tmp" if account else None
    if in_memory and os.access(MEMORY, os.W_OK) and shutil.disk_usage(MEMORY).free > MEMORY_MIN:
        parent = MEMORY
    with tempfile.TemporaryDirectory("", f"{name}-", parent, ignore_cleanup_errors=True) as made:
        if account:
            os.chown(made, account["user"], account["group"])
        yield Path(made)


def accepts_connections(port: int) -> bool:
    """Tell whether a loopback port is open."""
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class ServerProcess:
    """One server, with its output in `server.log` of its directory. It runs inside `with`."""

    def __init__(
        self,
        command: Sequence[str | Path],
        directory: Path,
        is_ready: Callable[[], bool],
        *,
        environment: Mapping[str, str] | None = None,
        stop_signal: signal.Signals = signal.SIGKILL,
        **popen_arguments: Any,
    ) -> None:
        self.log = directory / "server.log"
        self._command, self._is_ready, self._stop_signal = command, is_ready, stop_signal
        self._arguments = {
            "cwd": directory,
            "env": {**os.environ, **(environment or {})},
            "stdin": subprocess.DEVNULL,
            "stderr": subprocess.STDOUT,
            **popen_arguments,
        }
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def pid(self) -> int:
        """The process ID of the running server."""
        assert self._process is not None
        return self._process.pid

    def start(self) -> None:
        """Start the server and wait until it is ready."""
        self.launch()
        self.wait_until_ready()

    def launch(self) -> None:
        """Start the server without waiting, as the members of a cluster need."""
        assert self._process is None, "The server is already running."
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(self._command, stdout=log, **self._arguments)

    def wait_until_ready(self) -> None:
        """Wait until the server is ready; raise with the end of its log if it exits or hangs."""
        assert self._process is not None
        deadline = time.monotonic() + START_TIMEOUT_S
        while not self._is_ready():
            if self._process.poll() is not None or time.monotonic() > deadline:
                log = self.log.read_text(errors="replace")[-3000:]
                raise RuntimeError(f"The server in {self.log.parent} did not start:\n{log}")
            time.sleep(0.05)

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal, such as SIGSTOP or SIGHUP."""
        assert self._process is not None
        self._process.send_signal(number)

    def stop(self, number: signal.Signals | None = None) -> None:
        """End the server, by default as a crash would, and wait for it. Its data stays."""
        process, self._process = self._process, None
        if process is None:
            return
        process.send_signal(number or self._stop_signal)
        process.send_signal(signal.SIGCONT)
        try:
            process.wait(STOP_TIMEOUT_S)
        finally:
            process.kill()
            process.wait()
