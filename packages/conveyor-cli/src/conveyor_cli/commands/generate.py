"""`conveyor generate`: write the files that deploy a project."""

import functools
import ipaddress
import re
from collections.abc import Callable
from dataclasses import fields
from pathlib import Path
from typing import Any

import click

from conveyor_cli.dev.project import Project, find
from conveyor_cli.dev.project_files import GENERATED_MARKER
from conveyor_cli.dev.state_directory import EXPORTED, last_used
from conveyor_cli.errors import CommandFailed, failure_of, shown
from conveyor_cli.generate.blueprint import Blueprint, Choices, blueprint_of
from conveyor_cli.generate.compose import compose_files
from conveyor_cli.generate.kubernetes import kubernetes_files
from conveyor_cli.generate.output import write_files
from conveyor_cli.generate.processes import NODES
from conveyor_cli.generate.systemd import Systemd
from conveyor_config import ConfigError
from conveyor_raft.cli.lazy_group import examples
from conveyor_raft.cli.options import PathParam
from conveyor_registry.model import is_name

_SHARED = (
    click.argument("directory", type=PathParam(exists=True)),
    click.option(
        "--out", required=True, type=PathParam(file_okay=False), help="The directory to write."
    ),
    click.option("--name", help="The name of the deployment. [default: the directory's name]"),
    click.option(
        "--include",
        multiple=True,
        metavar="PATTERN",
        help="Also ship the read-only files that match this shell pattern. Repeatable.",
    ),
    click.option(
        "--checkpoints",
        metavar="LOCATION",
        help="Where the routers store the checkpoints of pipelines that name no location.",
    ),
    click.option(
        "--conveyor",
        type=PathParam(exists=True, file_okay=False),
        help="A checkout of Conveyor, or a directory of its wheels. [default: the installed one]",
    ),
    click.option(
        "--wheel",
        "wheels",
        multiple=True,
        type=PathParam(exists=True, dir_okay=False),
        help="Ship this wheel, for a dependency that is not on the public index. Repeatable.",
    ),
    click.option("--force", is_flag=True, help="Overwrite files that you have edited."),
)


@click.group(
    epilog=examples(
        "conveyor generate systemd shop --out deploy",
        "conveyor generate compose shop --out deploy",
        "conveyor generate kubernetes shop --out deploy --registry registry.example/team",
    )
)
def generate() -> None:
    """Write the files that deploy a project with systemd, Compose or Kubernetes.

    The output has three routers, a sidecar, the project's services and connector host, and a
    README.md with the commands to run. It contains the project's code, but no data and no value
    from .env. Run the command again for each new version of the project.
    """


def _platform(render: Callable[..., dict[str, bytes]]) -> Callable[..., None]:
    """Turn a function from a blueprint to files into a command with the shared options."""

    @functools.wraps(render)
    def command(*, directory: Path, out: Path, force: bool, **options: Any) -> None:
        choices = Choices(**{one.name: options.pop(one.name) for one in fields(Choices)})
        project = find(directory.resolve())
        try:
            _check_output(project, out.resolve())
            blueprint = blueprint_of(project, choices)
            changes = write_files(out, render(blueprint, **options), force=force)
        except ConfigError as error:
            raise failure_of(error) from None
        except OSError as error:
            raise CommandFailed(f"{error.filename or out}: {error.strerror}") from None
        for note in (*blueprint.notes, *(f"kept your edited {one}" for one in changes["kept"])):
            click.echo(f"note: {shown(note)}", err=True)
        click.echo(f"{out}: {len(changes['written'])} written, {len(changes['removed'])} removed")
        state = last_used(project.directory)
        has_state = state.exists() and not (state / EXPORTED).exists()
        moves = ", which also moves the state of `conveyor dev`" if has_state else ""
        click.echo(f"next: follow {out / 'README.md'}{moves}")

    decorated: Callable[..., None] = command
    for option in reversed(_SHARED):
        decorated = option(decorated)
    return decorated


def _check_output(project: Project, out: Path) -> None:
    """Reject a directory whose marker would hide files of the project from later commands."""
    is_foreign = out.exists() and any(out.iterdir()) and not (out / GENERATED_MARKER).exists()
    if project.directory.is_relative_to(out) or (is_foreign and project.directory in out.parents):
        raise CommandFailed(
            f"{out} has files of the project", next_move="give --out a new directory"
        )


@generate.command(
    epilog=examples(
        "conveyor generate systemd shop --out deploy",
        "conveyor generate systemd shop --out deploy --routers 10.0.0.1,10.0.0.2,10.0.0.3",
    )
)
@_platform
@click.option(
    "--routers",
    metavar="IP,IP,IP",
    help="The routers' machines, which then use mutual TLS. [default: all on loopback]",
)
@click.option(
    "--base-port",
    type=click.IntRange(1024, 65_500),
    default=7400,
    show_default=True,
    help="The start of the 34 ports that the deployment may use.",
)
def systemd(blueprint: Blueprint, *, routers: str | None, base_port: int) -> dict[str, bytes]:
    """Write systemd units and an installation script for the project in DIRECTORY."""
    try:
        addresses = (
            [ipaddress.ip_address(one.strip()) for one in routers.split(",")] if routers else []
        )
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--routers") from None
    if addresses and len(addresses) != len(NODES):
        raise click.BadParameter("give three addresses", param_hint="--routers")
    hosts = [f"[{one}]" if ":" in str(one) else str(one) for one in addresses]
    return Systemd(blueprint, hosts, base_port).files()


@generate.command(epilog=examples("conveyor generate compose shop --out deploy"))
@_platform
def compose(blueprint: Blueprint) -> dict[str, bytes]:
    """Write a Compose file and a Containerfile for the project in DIRECTORY."""
    return compose_files(blueprint)


@generate.command(
    epilog=examples(
        "conveyor generate kubernetes shop --out deploy --registry registry.example/team"
    )
)
@_platform
@click.option(
    "--registry",
    default="registry.example/team",
    help="Where you push the images, as HOST/PATH. [default: a placeholder]",
)
@click.option("--namespace", help="The Kubernetes namespace. [default: the deployment's name]")
def kubernetes(blueprint: Blueprint, *, registry: str, namespace: str | None) -> dict[str, bytes]:
    """Write Kubernetes manifests and a Containerfile for the project in DIRECTORY."""
    if not re.fullmatch(r"[a-z0-9][a-z0-9._:/-]*", registry) or "//" in registry:
        raise click.BadParameter("write it like registry.example/team", param_hint="--registry")
    if namespace and not is_name(namespace):
        raise click.BadParameter("use a-z, 0-9 and -", param_hint="--namespace")
    if registry.startswith("registry.example/"):
        blueprint.notes.append(f"{registry} is a placeholder; name your registry with --registry")
    return kubernetes_files(blueprint, registry.rstrip("/"), namespace or blueprint.name)
