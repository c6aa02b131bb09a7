"""Starts and supervises the further processes of a program.

A child runs the program's command line again, and its `run` serves only the group that the
environment names. Nothing is forked, because a forked copy would inherit the state of gRPC, of
thread pools such as that of Polars, and open database connections, but not their threads.

The processes live and die together, so a process manager sees what it sees with a single process.
A child has its own session, which keeps the terminal's signals from it. It drains when the parent
writes to its pipe, and exits at once if the parent is gone. If a child exits, the parent drains.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import select
import signal
import subprocess
import sys
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from conveyor_sdk._runtime.processes.groups import Group
from conveyor_sdk.errors import ServeError
from conveyor_sdk.handlers.definition import Service
from conveyor_sdk.process.stop_signals import StopWish

VARIABLE = "_CONVEYOR_CHILD"
POLL_S = 0.1
EXIT_S = 4.0
"""How long a child may take to exit after its drain time, before it is killed."""

_log = logging.getLogger("conveyor_sdk.processes")

_directory: Path | None = None
"""The working directory at import, because the command line may be relative to it."""
with contextlib.suppress(OSError):
    _directory = Path.cwd()


def is_child() -> bool:
    """Return whether this process was started by `Children`, and has not begun to serve."""
    return VARIABLE in os.environ


class _Child(NamedTuple):
    label: str
    process: subprocess.Popen[bytes]
    pipe: int


class Children:
    """The parent's side.

    Args:
        groups: The services and addresses of the children.
        drain: The seconds that calls in flight have to finish at shutdown.

    Attributes:
        exit_code: The status of the first child that failed, or 0.

    Raises:
        ServeError: The program cannot be started again.
    """

    def __init__(self, groups: Sequence[Group], drain: float) -> None:
        if groups and (sys.argv[0] in ("", "-") or "ipykernel" in sys.modules):
            raise ServeError(
                "processes= runs the program once for each process, so it must be a file or a"
                " module; save it as a file, or remove processes="
            )
        self._groups = groups
        self._drain = drain
        self._children: list[_Child] = []
        self.exit_code = 0

    async def attend(self, wish: StopWish, draining: asyncio.Event) -> None:
        """Start the children, and return when they have exited after a request to stop.

        Args:
            wish: The parent's request to stop, which is set if a child exits.
            draining: Set when the children are to drain.
        """
        try:
            for group in self._groups:
                self._children.append(_started(group))
            while self._children and not draining.is_set():
                self._reap(wish)
                await _within(POLL_S, draining)
            for child in self._children:
                with contextlib.suppress(BrokenPipeError):
                    os.write(child.pipe, b"\n")
            time = asyncio.get_running_loop().time
            end = time() + self._drain + EXIT_S
            while self._children and time() < end and not wish.insisted.is_set():
                await _within(POLL_S, wish.insisted)
                self._reap(wish)
        except OSError as error:
            wish.ask()
            raise ServeError(f"cannot start a process for a service: {error}") from error
        finally:
            for child in self._children:
                child.process.kill()
                child.process.wait()
            self._reap(wish)

    def _reap(self, wish: StopWish) -> None:
        """Forget the children that have exited, and stop the program if that is unexpected."""
        for child in list(self._children):
            if (code := child.process.poll()) is None:
                continue
            self._children.remove(child)
            os.close(child.pipe)
            if code or not wish.asked.is_set():
                how = f"was killed by signal {-code}" if code < 0 else f"exited with status {code}"
                _log.error("the process of %s %s; stopping all services", child.label, how)
                self.exit_code = self.exit_code or (128 - code if code < 0 else code or 1)
                wish.ask()


def _started(group: Group) -> _Child:
    theirs, ours = os.pipe()
    told = {
        "services": [[one.word, one.name] for one in group.services],
        "host": group.host,
        "ports": list(group.ports),
        "pipe": theirs,
        "parent": os.getpid(),
    }
    try:
        process = subprocess.Popen(
            [sys.executable, *sys.orig_argv[1:]],
            cwd=_directory,
            env={**os.environ, VARIABLE: json.dumps(told)},
            pass_fds=[theirs],
            start_new_session=True,
        )
    except OSError:
        os.close(ours)
        raise
    finally:
        os.close(theirs)
    return _Child(", ".join(f"{one.word} {one.name}" for one in group.services), process, ours)


async def _within(seconds: float, event: asyncio.Event) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()


class Parent:
    """The child's side. Use it only if `is_child()`.

    Args:
        services: All services of the program.

    Attributes:
        group: What this process serves.
        exit_code: Always 0; see `Children`.

    Raises:
        ServeError: This run of the program lacks a service that the parent's has.
    """

    exit_code = 0

    def __init__(self, services: Sequence[Service]) -> None:
        told = json.loads(os.environ.pop(VARIABLE))  # A handler's subprocesses must not see it.
        self._pipe, self._pid = told["pipe"], told["parent"]
        own = [one for one in services if [one.word, one.name] in told["services"]]
        if len(own) < len(told["services"]):
            names = ", ".join(map(" ".join, told["services"]))
            raise ServeError(
                f"this process was started for {names}, which the program did not declare this"
                " time; with processes=, every run of the program must declare the same services"
            )
        self.group = Group(own, told["host"], told["ports"])

    async def attend(self, wish: StopWish, draining: asyncio.Event) -> None:
        """Follow the parent from a thread, which works while a handler blocks the event loop."""
        arguments = asyncio.get_running_loop(), wish
        threading.Thread(target=self._follow, args=arguments, name="parent", daemon=True).start()

    def _follow(self, loop: asyncio.AbstractEventLoop, wish: StopWish) -> None:
        poll = select.poll()
        poll.register(self._pipe, select.POLLIN)
        # The pipe stays open after the parent's death if the parent has forked workers.
        while os.getppid() == self._pid:
            if poll.poll(5 * POLL_S * 1_000):
                if not os.read(self._pipe, 1):
                    break
                with contextlib.suppress(RuntimeError):  # The loop has closed already.
                    loop.call_soon_threadsafe(wish.ask)
        os.kill(os.getpid(), signal.SIGKILL)
