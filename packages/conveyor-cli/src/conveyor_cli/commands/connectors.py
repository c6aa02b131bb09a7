"""`conveyor connectors`: list and describe the installed connectors, and test their connections."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from pathlib import Path

import click

from conveyor_cli.commands.apply import files_option
from conveyor_cli.connectors import views
from conveyor_cli.connectors.installed import KINDS, install_line, installed, look_up
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.dev.project import find
from conveyor_cli.dev.project_router import load_project_env
from conveyor_cli.display.lines import Text
from conveyor_cli.display.output import print_data, print_lines
from conveyor_cli.errors import CommandFailed, ExitCode, shown
from conveyor_cli.manifests import read_checked
from conveyor_cli.options import policy_option
from conveyor_config import ConfigError, Manifests
from conveyor_connectors.catalog import Catalog
from conveyor_operations.connector_checks import StageCheck, check_connectors
from conveyor_operations.identity import sidecar_channel
from conveyor_raft.cli.lazy_group import examples
from conveyor_registry.model.names import is_loopback, nearest, split_endpoint

kind_option = click.option(
    "--kind", type=click.Choice(KINDS), help="Show only connectors of this kind."
)


@click.group(
    epilog=examples(
        "conveyor connectors list",
        "conveyor connectors describe files",
        "conveyor connectors check -f pipeline.yaml",
    )
)
def connectors() -> None:
    """List and describe connectors, and test their connections.

    A connector is a ready-made source, transform or sink. A manifest names it as in `source:
    connector/files`, and configures it under `config`.
    """


@connectors.command(
    name="list",
    epilog=examples("conveyor connectors list", "conveyor connectors list --kind sink -o json"),
)
@kind_option
@connected_command
def list_connectors(context: CommandContext, *, kind: str | None) -> None:
    """List the connectors that are installed beside this command.

    The status shows whether a connector's drivers are installed too. No cluster is contacted, and a
    cluster's connector hosts may have other connectors.
    """
    found = [one for one in installed(Catalog()) if kind in (None, one.kind)]
    if context.output != "table":
        rows = [views.connector_data(one) for one in found]
        print_data({"kind": "ConnectorList", "connectors": rows}, context.output)
        return
    print_lines(views.connector_table(found))
    for one in found:
        if one.model is None:
            click.secho(shown(one.problem), fg="yellow", err=True)
    if line := install_line(found):
        click.echo(f"\nTo install all missing drivers: {shown(line)}", err=True)


@connectors.command(
    epilog=examples(
        "conveyor connectors describe files",
        "conveyor connectors describe postgres --kind sink",
        "conveyor connectors describe map -o json",
    )
)
@click.argument("name")
@kind_option
@connected_command
def describe(context: CommandContext, *, name: str, kind: str | None) -> None:
    """Show a connector's guarantee, an example and its settings.

    A source and a sink may share a NAME. A nested key is shown as a path, in which [] stands for an
    item of a list and * for any key of a mapping. Structured output includes the JSON Schema.
    """
    catalog, name = Catalog(), name.removeprefix("connector/")
    kinds = [one for one in KINDS if kind in (None, one) and (name, one) in catalog.names()]
    if not kinds:
        close = nearest(name, [other for other, one in catalog.names() if kind in (None, one)])
        raise CommandFailed(
            f"no {f'{kind} ' if kind else ''}connector named {name!r} is installed"
            + (f"; did you mean {close}?" if close else ""),
            ExitCode.NOT_FOUND,
            "run `conveyor connectors list` to see the installed connectors",
        )
    found = [look_up(catalog, name, one) for one in kinds]
    loaded = [(one, one.model) for one in found if one.model is not None]
    if context.output != "table":
        rows = [views.description_data(one, model) for one, model in loaded]
        print_data({"kind": "ConnectorDescriptions", "connectors": rows}, context.output)
    else:
        for index, (one, model) in enumerate(loaded):
            print_lines(*[Text("")] * bool(index), *views.description_lines(one, model))
    if broken := [one.problem for one in found if one.model is None]:
        raise CommandFailed("\n".join(broken), next_move="reinstall or upgrade that package")


@connectors.command(
    epilog=examples(
        "conveyor connectors check -f pipeline.yaml",
        "conveyor connectors check -f manifests/ -e router-1:50051 -o json",
        "conveyor connectors check -f pipeline.yaml --local --policy production.yaml",
    )
)
@files_option
@click.option("--local", is_flag=True, help="Check from this machine, without a cluster.")
@policy_option
@connected_command
def check(
    context: CommandContext, *, paths: Sequence[str], local: bool, policy: Path | None
) -> None:
    """Test the logins, privileges and server settings of connector stages.

    Each stage is checked from every connector host that could run it, with that host's secrets and
    policy. The manifests need not be applied, and nothing is changed. Exits with 1 if any finding
    is an error.

    With --local or --policy, or if the routers' address is on this machine and no router listens
    there, the stages are checked as `conveyor dev` would run them: in the project directory,
    under its policy, and with the secrets in your environment.
    """
    if is_local := local or policy or all(map(_is_unused_loopback, context.endpoints)):
        load_project_env()
    manifests = read_checked(paths)
    for warning in manifests.warnings:
        click.secho(shown(str(warning)), fg="yellow", err=True)
    if is_local:
        checks = _check_in_project(manifests, paths, policy)
    else:
        checks = context.run(
            lambda client: check_connectors(client, manifests.documents, sidecar_channel)
        )
    if not checks:
        raise CommandFailed(
            f"no pipeline in {', '.join(paths)} has a stage with a connector",
            ExitCode.NOT_FOUND,
            "give the pipelines together with the Source and Sink documents that they use",
        )
    if context.output == "table":
        print_lines(*views.check_lines(checks))
    else:
        rows = [views.check_data(one) for one in checks]
        print_data({"kind": "ConnectorChecks", "checks": rows}, context.output)
    if any(one.failed for one in checks):
        raise click.exceptions.Exit(int(ExitCode.REFUSED))


def _is_unused_loopback(endpoint: str) -> bool:
    """Return whether an address is on this machine, and nothing listens there.

    A remote cluster that is down is an error instead, because results from here would mislead.
    """
    if not is_loopback(endpoint):
        return False
    try:
        socket.create_connection(split_endpoint(endpoint), timeout=1).close()
    except OSError as error:
        return not isinstance(error, TimeoutError)
    return False


def _check_in_project(
    manifests: Manifests, paths: Sequence[str], policy: Path | None
) -> list[StageCheck]:
    # This import is slow, and `list` and `describe` do not need it.
    from conveyor_cli.connectors.local_checks import check_locally  # noqa: PLC0415

    directories = {find(Path(one).absolute()).directory.resolve() for one in paths}
    if len(directories) > 1:
        raise CommandFailed(
            "without a cluster, the manifests must be in one project directory",
            ExitCode.USAGE,
            "check each directory separately, or name a cluster with --endpoint",
        )
    (project,) = directories
    click.echo(shown(f"checking from this machine, in {project}"), err=True)
    try:
        return check_locally(manifests, project, policy)
    except ConfigError as error:
        raise CommandFailed(str(error)) from None
