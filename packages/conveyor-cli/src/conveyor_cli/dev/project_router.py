"""Point a command that runs inside a project at that project's router and sidecar."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import socket
from pathlib import Path

import click

from conveyor_cli.dev.env_file import read_env
from conveyor_cli.dev.project import ProjectError, enclosing, find
from conveyor_cli.dev.state_directory import NAME, last_used, running, sidecar_id
from conveyor_cli.errors import CommandFailed, ExitCode, shown
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_operations import identity
from conveyor_operations.connection import default_endpoints
from conveyor_operations.defaults import DEFAULT_ENDPOINT, DEFAULT_TIMEOUT_S, ENDPOINT_VARIABLE

SIDECAR_VARIABLE = "SIDECAR_ENDPOINT"
START_HINT = "start it with `conveyor dev` or `conveyor run --keep-running`"

_PROJECT_SIDECAR = re.compile(r"dev-[0-9a-f]{8}\b")


def project_endpoints() -> tuple[str, Path | None]:
    """Return the routers for a command without `--endpoint`.

    If they are merely the default, also return the project to pass to `check_default_router`.
    """
    project = _here()
    own = project and running(project)
    if given := os.environ.get(ENDPOINT_VARIABLE):
        if own and given.replace("localhost", "127.0.0.1") != own.router:
            _note(f"using {ENDPOINT_VARIABLE}={given}, not this project's router at {own.router}")
        return given, None
    if own:
        if (identity.directory() / "certificate.pem").is_file():
            _note(f"using this project's router at {own.router}, not the cluster of your login")
        load_project_env()
        return own.router, None
    return default_endpoints(), project if identity.login() is None else None


def project_sidecar() -> str | None:
    """Return the project's sidecar, or None for the address that the SDK would choose.

    Raises:
        CommandFailed: The default address belongs to another project.
    """
    if os.environ.get(SIDECAR_VARIABLE) or (project := _here()) is None:
        return None
    if own := running(project):
        return own.sidecar
    if "GRPC_PORT" not in os.environ:
        check_default_router(project, "--sidecar")
    return None


def load_project_env() -> None:
    """Set the variables in the project's `.env` that its manifests may refer to."""
    try:
        for name, value in read_env(_here() or Path()).items():
            if not name.startswith("CONVEYOR_") or name == "CONVEYOR_LOCAL_TOKEN":
                os.environ.setdefault(name, value)
    except ProjectError as error:
        _note(f"{error.message}; the file is ignored")


def _here() -> Path | None:
    try:
        return enclosing(Path.cwd()) or Path.cwd()
    except OSError:  # The working directory was deleted.
        return None


def check_default_router(project: Path, option: str) -> str:
    """Check the default router for a stopped project, and return a hint if there is no router.

    Raises:
        CommandFailed: The router is another project's. One that was started by hand is allowed.
    """
    host, _, port = DEFAULT_ENDPOINT.rpartition(":")
    has_run = (project / NAME).exists()
    try:
        socket.create_connection((host, int(port)), timeout=1).close()
    except OSError:
        return f"the project in {project} is not running; {START_HINT}" if has_run else ""
    if not has_run and not find(project).manifests:
        return ""
    found = [_PROJECT_SIDECAR.match(one) for one in asyncio.run(_sidecar_ids())]
    own = sidecar_id(project, last_used(project))
    if found and all(one and one[0] != own for one in found):
        raise CommandFailed(
            f"the project in {project} is not running, and the router at {DEFAULT_ENDPOINT} "
            "belongs to another project",
            ExitCode.UNAVAILABLE,
            f"{START_HINT}, or choose an address with {option}",
        )
    return ""


async def _sidecar_ids() -> list[str]:
    with contextlib.suppress(ControlError):  # The command itself reports it.
        async with LeaderChannel([DEFAULT_ENDPOINT]) as channel:
            listed = await RouterAdminClient(channel, timeout_s=DEFAULT_TIMEOUT_S).list("Sidecar")
            return [one.sidecar.sidecar_id for one in listed.resources]
    return []


def _note(text: str) -> None:
    click.echo(f"note: {shown(text)}", err=True)
