"""`conveyor dev`: run a project locally and reload it when files change."""

import os
from functools import partial
from pathlib import Path

import click

from conveyor_cli.errors import CommandFailed, ExitCode, shown
from conveyor_cli.options import F, policy_option
from conveyor_raft.cli.lazy_group import examples

_PATH = click.argument(
    "path",
    metavar="[FILE|DIR]",
    default=".",
    type=click.Path(exists=True, path_type=Path),
    callback=lambda _, __, path: (
        path.resolve() if path.is_dir() else path.parent.resolve() / path.name
    ),
)
_STATE = click.option(
    "--state-dir",
    type=click.Path(file_okay=False, resolve_path=True, path_type=Path),
    help="Where to store positions, dead letters and state. [default: .conveyor in the project]",
)
_PROCESSES = click.option(
    "--processes", is_flag=True, help="Run each service in its own process, to use more CPU cores."
)


def project_options(function: F) -> F:
    """Add the argument and the options that `conveyor dev` and `conveyor run` share."""
    return _PATH(_STATE(_PROCESSES(policy_option(function))))


@click.command(epilog=examples("conveyor dev", "conveyor dev shop", "conveyor dev shop/sales.py"))
@project_options
def dev(*, path: Path, state_dir: Path | None, processes: bool, policy: Path | None) -> None:
    """Run a project on this machine, and reload it when files change.

    Starts a router, a sidecar and the Python files and packages that declare services, with the
    variables in .env, and applies the project's manifests. A changed file is restarted or applied
    again. If it has an error, the previous version keeps running. If you name a Python file or a
    manifest instead of the directory, the other files of that kind are ignored.

    If a manifest names a connector, a connector host starts too. Its paths are relative to the
    project directory. By default, connectors may use that directory and S3, connect to any server,
    and listen on loopback; --policy or a policy.yaml in the directory replaces these limits.

    Press Ctrl-C to shut down gracefully, and again to stop immediately. Progress is stored in
    .conveyor, and the next run resumes from it. Commands that you run inside the project, such as
    `conveyor why shop`, find its router. Router and sidecar settings in the environment
    (CONVEYOR_...) are ignored. In production, use `conveyor run` or `conveyor generate`.
    """
    # These imports are slow, and no other command needs them.
    from conveyor_cli.dev.env_file import read_env  # noqa: PLC0415
    from conveyor_cli.dev.environment import project_environment  # noqa: PLC0415
    from conveyor_cli.dev.launch import launch, required_project  # noqa: PLC0415
    from conveyor_cli.dev.local_session import Setup  # noqa: PLC0415
    from conveyor_cli.dev.project import ProjectError  # noqa: PLC0415
    from conveyor_cli.dev.screen import Screen  # noqa: PLC0415
    from conveyor_cli.dev.session import DevSession  # noqa: PLC0415
    from conveyor_cli.processes import ProcessFailedError  # noqa: PLC0415

    while True:
        project = required_project(path)
        reread = partial(read_env, project.directory, dict(os.environ))
        try:
            dotenv = reread()
        except ProjectError as error:
            if not project.is_flat:
                raise
            # Earlier releases ran such a project, whose file may be meant for another tool.
            click.echo(f"warning: {shown(error.message)}; the file is ignored", err=True)
            dotenv = {}
        with project_environment(dotenv, keeps_settings=False) as withheld, Screen() as screen:
            setup = Setup(project, state_dir, processes, policy, withheld)
            create = partial(DevSession, setup, screen, path=path, dotenv=dotenv, reread=reread)
            try:
                if launch(create).signal is not None:  # Otherwise `.env` has changed.
                    return
            except ProcessFailedError as error:
                raise CommandFailed(str(error), ExitCode.UNAVAILABLE) from None
