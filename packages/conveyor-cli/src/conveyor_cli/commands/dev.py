"""``conveyor dev``: services and pipelines on a laptop, followed while they are written."""

import asyncio
import os
import signal
from pathlib import Path

import click

from conveyor_cli.errors import CommandFailed, ExitCode
from conveyor_operations.defaults import ENDPOINT_VARIABLE
from conveyor_raft.cli.lazy_group import examples

KEPT = (ENDPOINT_VARIABLE, "CONVEYOR_SECRETS_DIR")
"""Where other commands look for routers, and what manifests may need."""


@click.command(epilog=examples("conveyor dev", "conveyor dev shop", "conveyor dev shop/sales.py"))
@click.argument(
    "path", metavar="[FILE|DIR]", default=".", type=click.Path(exists=True, path_type=Path)
)
def dev(*, path: Path) -> None:
    """Run the services and pipelines of a folder on this machine, and follow their changes.

    Starts a router, a sidecar and each Python file of the folder that declares services, and
    applies its manifests. A file that changes is started or applied again; one with a mistake
    changes nothing that runs. A Python file or a manifest instead of the folder leaves out the
    others of its kind.

    Ctrl-C stops everything, a second time at once. What is done stays in .conveyor, and the next
    run goes on from there. Other commands find the router as long as it runs: `conveyor why shop`.
    Settings of routers and sidecars in the environment (CONVEYOR_...) are for clusters, and do not
    count here.
    """
    # What no other command needs.
    from conveyor_cli.dev.project import find  # noqa: PLC0415
    from conveyor_cli.dev.screen import Screen  # noqa: PLC0415
    from conveyor_cli.dev.session import DevSession, PortTakenError  # noqa: PLC0415
    from conveyor_cli.processes import (  # noqa: PLC0415
        ProcessFailedError,
        free_ports,
        usual_or_free_port,
    )

    # They are of a cluster: its backups, for example, are no place for the state of this router.
    for name in [one for one in os.environ if one.startswith("CONVEYOR_") and one not in KEPT]:
        del os.environ[name]
    path = path.absolute()
    project = find(path)
    if not project.programs and not project.manifests:
        raise CommandFailed(
            f"{project.folder} has neither Python files with services nor manifests",
            ExitCode.NOT_FOUND,
            "`conveyor new NAME` writes a project to begin with",
        )

    async def run(session: DevSession) -> None:
        stopping = asyncio.Event()

        def stop() -> None:
            if stopping.is_set():  # somebody insists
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
                asyncio.run(run(DevSession(path, screen, port)))
        except* (ProcessFailedError, BrokenPipeError) as group:
            errors = _single(group)
        if not any(isinstance(error, PortTakenError) for error in errors):
            break
        click.echo("another program has taken a port meanwhile; once more, with other ports")
    for error in errors:
        if isinstance(error, BrokenPipeError):  # `conveyor dev | head`: click ends in silence
            raise error
        raise CommandFailed(str(error), ExitCode.UNAVAILABLE)


def _single(group: BaseExceptionGroup[BaseException]) -> list[BaseException]:
    """Return the exceptions of a group and of those within it."""
    found: list[BaseException] = []
    for error in group.exceptions:
        found += _single(error) if isinstance(error, BaseExceptionGroup) else [error]
    return found
