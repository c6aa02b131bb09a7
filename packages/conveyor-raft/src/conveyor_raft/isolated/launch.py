"""Starts the Raft process, as a new interpreter or as an early fork.

A new interpreter always works, but imports everything again, which takes one to two seconds of CPU
time. A program that forks before it has started anything saves that time and the memory.

A process with threads is never forked. Signals for the application's process group do not reach the
Raft process, which exits when its socket closes.
"""

from __future__ import annotations

import asyncio
import os
import re
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial

from conveyor_raft.isolated.process import serve

_SECRET = re.compile(r"SECRET|TOKEN|PASSW|CREDENTIAL|_JOIN$|_HEADERS$", re.IGNORECASE)
_PROGRAM = "from conveyor_raft.isolated.process import main; main()"


class Launched:
    """A Raft process that waits for its startup message on `connection`."""

    def __init__(self, pid: int, connection: socket.socket, wait: Callable[[], object]) -> None:
        self.pid = pid
        self.connection = connection
        self._wait = wait

    async def wait(self) -> None:
        """Wait until the process has exited."""
        await asyncio.to_thread(self._wait)

    def kill(self) -> None:
        """Kill the process."""
        with suppress(ProcessLookupError):
            os.kill(self.pid, signal.SIGKILL)


_forked: list[Launched] = []


def launch() -> Launched:
    """Return the pre-forked process if there is one, or else start an interpreter."""
    if _forked:
        return _forked.pop()
    ours, theirs = socket.socketpair()
    with theirs:
        process = subprocess.Popen(
            [sys.executable, "-P", "-c", _PROGRAM, str(theirs.fileno())],
            pass_fds=[theirs.fileno()],
            stdin=subprocess.DEVNULL,
            env={**_own_variables(), "PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
            start_new_session=True,
        )
    return Launched(process.pid, ours, process.wait)


def _own_variables() -> dict[str, str]:
    """Return the environment without the application's secrets, which Raft does not need."""
    return {name: text for name, text in os.environ.items() if not _SECRET.search(name)}


@contextmanager
def forked_raft_process() -> Iterator[None]:
    """Pre-fork the Raft process for the first `IsolatedRaftNode` started in this block.

    This saves the startup time of a new interpreter. Enter it around `asyncio.run`, after your
    imports and before any thread, event loop or gRPC channel exists. In a process that already has
    threads, it does nothing and the node starts an interpreter.

    ```python
    with forked_raft_process():
        asyncio.run(main())
    ```
    """
    if threading.active_count() > 1:
        yield
        return
    ours, theirs = socket.socketpair()
    pid = os.fork()
    if not pid:
        ours.close()
        _become_raft(theirs)
    theirs.close()
    process = Launched(pid, ours, partial(os.waitpid, pid, 0))
    _forked.append(process)
    try:
        yield
    finally:
        if process in _forked:  # No node was started.
            _forked.remove(process)
            ours.close()
            os.waitpid(pid, 0)


def _become_raft(connection: socket.socket) -> None:
    """Serve the application from the forked child, which never returns to its code."""
    try:
        os.setsid()
        serve(connection)
    finally:
        os._exit(1)
