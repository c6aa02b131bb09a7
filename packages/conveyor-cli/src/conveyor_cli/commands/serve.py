"""`conveyor serve`: serve one program of a project, for a sidecar that runs separately."""

from __future__ import annotations

import io
import json
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click

from conveyor_cli.errors import CommandFailed, ExitCode
from conveyor_raft.cli.lazy_group import examples

if TYPE_CHECKING:
    from conveyor_sdk.handlers.definition import Service


@click.command(
    epilog=examples(
        "conveyor serve services.py",
        "conveyor serve src/shop --project /opt/shop --socket /run/conveyor/shop",
        "conveyor serve src/shop --list",
    )
)
@click.argument("program", type=click.Path(path_type=Path))
@click.option(
    "--project",
    default=".",
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    help="The project directory. [default: the working directory]",
)
@click.option(
    "--socket",
    type=click.Path(resolve_path=True),
    help="The Unix socket to listen on. [default: PORT or a free discovery port, on loopback]",
)
@click.option("--list", "lists", is_flag=True, help="Print the services as JSON, and exit.")
def serve(*, program: Path, project: Path, socket: str | None, lists: bool) -> None:
    """Serve a project's Python file or package, without a router or a sidecar.

    PROGRAM is relative to the project directory. It is loaded as by `conveyor dev`: in that
    directory, with its .env, and whether or not it calls run(). Use this command in a container or
    a systemd unit, next to a sidecar. SIGTERM shuts it down gracefully.
    """
    # These imports are slow, and no other command needs them.
    from conveyor_cli.dev.env_file import load_env  # noqa: PLC0415
    from conveyor_cli.dev.program_loader import LoadError, ProgramLoader  # noqa: PLC0415
    from conveyor_cli.dev.project import modules_of  # noqa: PLC0415

    path, output = Path(os.path.normpath(project / program)), sys.stdout
    if not path.exists():
        hint = "name a Python file or a package directory, relative to --project"
        raise CommandFailed(f"{path} does not exist", ExitCode.NOT_FOUND, hint)
    load_env(project)

    def loaded(services: Sequence[Service]) -> None:
        if lists:
            found = [{"kind": one.word, "name": one.name} for one in services]
            click.echo(json.dumps(found), file=output)
            os._exit(0)  # The program may have started threads.

    if lists:
        sys.stdout = sys.stderr
    elif isinstance(output, io.TextIOWrapper):
        output.reconfigure(line_buffering=True)
    loader = ProgramLoader(project, path, f"unix:{socket}" if socket else "127.0.0.1", loaded)
    try:
        loader.run(modules_of(path))
    except LoadError as error:
        raise CommandFailed(str(error)) from None
    except Exception:  # This is the program's error, not a bug in Conveyor.
        sys.excepthook(*sys.exc_info())
        sys.exit(1)
