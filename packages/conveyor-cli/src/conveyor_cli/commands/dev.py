"""`conveyor dev`: run a project locally and reload it when files change."""

import asyncio
import os
import signal
from pathlib import Path

import click

from conveyor_cli.errors import CommandFailed, ExitCode
from conveyor_cli.options import policy_option
from conveyor_operations.defaults import ENDPOINT_VARIABLE
from conveyor_raft.cli.lazy_group import examples

KEPT = (ENDPOINT_VARIABLE, "CONVEYOR_SECRETS_DIR")
"""The `CONVEYOR_` variables that are kept: the router address, and secrets for manifests."""


@click.command(epilog=examples("conveyor dev", "conveyor dev shop", "conveyor dev shop/sales.py"))
@click.argument(
    "path", metavar="[FILE|DIR]", default=".", type=click.Path(exists=True, path_type=Path)
)
@click.option(
    "--processes", is_flag=True, help="Run each service in its own process, to use more CPU cores."
)
@policy_option
def dev(*, path: Path, processes: bool, policy: Path | None) -> None:
    """Run a project on this machine, and reload it when files change.

    Starts a router, a sidecar and every Python file in the directory that declares services, and
    applies the directory's manifests. A changed file is restarted or applied again. If it has an
    error, the previous version keeps running. If you name a Python file or a manifest instead of
    the directory, the other files of that kind are ignored.

    If a manifest names a connector, a connector host starts too. Its paths are relative to the
    project directory. By default, connectors may use that directory and S3, connect to any server,
    and listen on loopback; --policy or a policy.yaml in the directory replaces these limits.

    Press Ctrl-C to shut down gracefully, and again to stop immediately. Progress is stored in
    .conveyor, and the next run resumes from it. While the project runs, other commands such as
    `conveyor why shop` find its router. Router and sidecar settings in the environment
    (CONVEYOR_...) are ignored.
    """
    # These imports are slow, and no other command needs them.
    from conveyor_cli.dev.project import find  # noqa: PLC0415
    from conveyor_cli.dev.screen import Screen  # noqa: PLC0415
    from conveyor_cli.dev.session import DevSession, PortTakenError  # noqa: PLC0415
    from conveyor_cli.processes import (  # noqa: PLC0415
        ProcessFailedError,
        free_ports,
        usual_or_free_port,
    )

    # These settings are meant for a real cluster. For example, this router must not write to that
    # cluster's backup location.
    for name in [one for one in os.environ if one.startswith("CONVEYOR_") and one not in KEPT]:
        del os.environ[name]
    path = path.absolute()
    project = find(path)
    if not project.programs and not project.manifests:
        raise CommandFailed(
            f"{project.directory} contains no manifests and no Python files that declare services",
            ExitCode.NOT_FOUND,
            "run `conveyor new NAME` to create a project",
        )

    async def run(session: DevSession) -> None:
        stopping = asyncio.Event()

        def stop() -> None:
            if stopping.is_set():  # A second signal stops everything immediately.
                session.kill()
            stopping.set()

        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            asyncio.get_running_loop().add_signal_handler(number, stop)
        await session.run(stopping)

    errors: list[BaseException] = []
    for port in (usual_or_free_port, lambda _: free_ports(1)[0]):
        errors = []
        try:
            with Screen() as screen:
                session = DevSession(path, screen, port, processes=processes, policy=policy)
                asyncio.run(run(session))
        except* (ProcessFailedError, BrokenPipeError) as group:
            errors = _single(group)
        if not any(isinstance(error, PortTakenError) for error in errors):
            break
        click.echo("another program took one of the ports; retrying with other ports")
    for error in errors:
        # Click exits silently on a closed pipe, as in `conveyor dev | head`.
        if isinstance(error, BrokenPipeError):
            raise error
        raise CommandFailed(str(error), ExitCode.UNAVAILABLE)


def _single(group: BaseExceptionGroup[BaseException]) -> list[BaseException]:
    """Flatten an exception group and its nested groups."""
    found: list[BaseException] = []
    for error in group.exceptions:
        found += _single(error) if isinstance(error, BaseExceptionGroup) else [error]
    return found
