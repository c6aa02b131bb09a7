"""`conveyor migrate`: move a project's state from `conveyor dev` to a generated deployment."""

from pathlib import Path
from typing import IO

import click

from conveyor_cli.deploy import state_archive
from conveyor_cli.deploy.exporting import export_state
from conveyor_cli.deploy.volume import CONTAINER_DATA, Phase, Volume
from conveyor_cli.dev.env_file import load_env
from conveyor_cli.dev.project import find
from conveyor_cli.errors import CommandFailed
from conveyor_cli.processes import ProcessFailedError
from conveyor_raft.cli.lazy_group import examples
from conveyor_raft.cli.options import PathParam
from conveyor_raft.cli.output import size_of

data_option = click.option(
    "--data",
    type=PathParam(file_okay=False),
    default=CONTAINER_DATA,
    show_default=True,
    envvar="CONVEYOR_DEPLOYMENT_DATA",
    show_envvar=True,
    help="The data directory of the deployed project.",
)


@click.group(
    epilog=examples(
        "conveyor migrate export shop shop.state",
        "conveyor migrate import - < shop.state",
        "conveyor migrate skip",
    )
)
def migrate() -> None:
    """Move a project's positions and state from `conveyor dev` to a deployment.

    A deployment from `conveyor generate` processes no record until you have run `import` or `skip`
    in it. Its README.md has the exact commands.
    """


@migrate.command(epilog=examples("conveyor migrate export shop shop.state --exclude '*.log'"))
@click.argument("directory", type=PathParam(exists=True))
@click.argument("file", type=PathParam(dir_okay=False))
@click.option(
    "--exclude",
    multiple=True,
    metavar="PATTERN",
    help="Leave out the paths, relative to the project, that match this shell pattern. Repeatable.",
)
def export(directory: Path, file: Path, exclude: tuple[str, ...]) -> None:
    """Save the state of the stopped project in DIRECTORY to a new FILE.

    FILE receives the positions, dead letters and connector journals, and the project's databases
    and other data files. It excludes code, .env, and anything outside the project directory.
    Afterwards the project no longer starts here, so that no record is processed twice.
    """
    project = find(directory.resolve())
    load_env(project.directory)
    try:
        names = export_state(project, file, exclude)
    except (ProcessFailedError, OSError) as error:
        raise CommandFailed(f"nothing was exported: {error}") from None
    click.echo(f"exported {len(names)} files to {file} ({size_of(file.stat().st_size)})")


@migrate.command(name="import", epilog=examples("conveyor migrate import - < shop.state"))
@click.argument("file", type=click.File("rb"))
@data_option
def import_(file: IO[bytes], data: Path) -> None:
    """Load an exported FILE, or standard input with -, into a new deployment.

    The routers receive the positions when the deployment starts. Until then, you can repeat the
    import. A deployment that has started rejects it.
    """
    volume = Volume(data)
    with volume.locked():
        count = state_archive.unpack(file, volume)
        click.echo(f"imported {count} files; the deployment will resume from this state")


@migrate.command(epilog=examples("conveyor migrate skip"))
@data_option
def skip(data: Path) -> None:
    """Let a deployment start without imported state.

    Sources for which the routers have no position are read from their start, so sinks receive
    every record again that `conveyor dev` has already written.
    """
    volume = Volume(data)
    with volume.locked():
        if volume.phase in (Phase.IMPORTING, Phase.IMPORTED):
            state_archive.discard(volume)
        elif volume.phase == Phase.RESTORING:
            raise CommandFailed(
                "the routers may already have the imported positions",
                next_move="start the deployment to complete the import",
            )
        volume.enter(Phase.SKIPPED)
        click.echo("the deployment will start without imported state")
