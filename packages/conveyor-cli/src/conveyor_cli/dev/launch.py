"""What the commands `conveyor dev` and `conveyor run` do before and after their sessions."""

from __future__ import annotations

import asyncio
import signal
import socket
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import TypeVar

from conveyor_cli.dev.local_session import LocalSession, Ports, PortTakenError
from conveyor_cli.dev.project import Project, find, near
from conveyor_cli.errors import CommandFailed, ExitCode
from conveyor_cli.processes import ProcessFailedError, free_ports, usual_or_free_port

S = TypeVar("S", bound=LocalSession)


def required_project(path: Path) -> Project:
    """Return the project at a path, or fail if it has nothing to run."""
    project = find(path)
    if project.programs or project.manifests:
        return project
    hint = "run `conveyor new NAME` to create a project"
    if project.ignored:
        hint = (
            f"to use {near(project.ignored[0])}, name its project's directory, or list it under "
            "[tool.conveyor] in pyproject.toml"
        )
    raise CommandFailed(
        f"{project.directory} contains no manifests and no Python files that declare services",
        ExitCode.NOT_FOUND,
        hint,
    )


def launch(create: Callable[[Ports], S]) -> S:
    """Run a session on the default ports if possible, and return it when it has stopped."""
    try:
        with ExitStack() as reservations:
            return _run(create(partial(reserved_port, reservations)))
    except PortTakenError:
        return _run(create(lambda _: free_ports(1)[0]))


def reserved_port(reservations: ExitStack, usual: int) -> int:
    """Return `usual` unless it is in use or another project has chosen it, or else a free port.

    A TCP port looks free while its process starts or restarts. Two jobs that cron starts together
    would both choose it, and one would apply its manifests to the other's router. The UDP port of
    the same number serves as a lock that all users share and that ends with this process.
    """
    lock = reservations.enter_context(socket.socket(type=socket.SOCK_DGRAM))
    try:
        lock.bind(("127.0.0.1", usual))
    except OSError:
        return free_ports(1)[0]
    return usual_or_free_port(usual)


def _run(session: S) -> S:
    async def run() -> None:
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            # `nohup` has set SIGHUP to be ignored.
            if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:
                asyncio.get_running_loop().add_signal_handler(number, session.interrupt, number)
        await session.run()

    try:
        asyncio.run(run())
    except ExceptionGroup as group:
        # Click exits silently on a closed pipe, as in `conveyor dev | head`.
        expected, others = group.split((ProcessFailedError, CommandFailed, BrokenPipeError))
        if expected is None or others is not None:
            raise
        error: Exception = expected
        while isinstance(error, ExceptionGroup):
            error = error.exceptions[0]
        raise error from None
    return session
