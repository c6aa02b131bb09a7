"""`conveyor connectors`: list and describe the installed connectors, and test their connections."""

from __future__ import annotations

import click

from conveyor_cli.connectors import views
from conveyor_cli.connectors.installed import KINDS, install_line, installed, look_up
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.lines import Text
from conveyor_cli.display.output import print_data, print_lines
from conveyor_cli.errors import CommandFailed, ExitCode, shown
from conveyor_connectors.catalog import Catalog
from conveyor_raft.cli.lazy_group import examples
from conveyor_registry.model import nearest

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
