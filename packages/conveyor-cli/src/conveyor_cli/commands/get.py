"""`conveyor get`: list the cluster's resources."""

import time
from typing import Any

import click

from conveyor_cli.arguments.kinds import KindParam
from conveyor_cli.arguments.qualified_names import resolve_name
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.lines import Printable
from conveyor_cli.display.output import dumped, print_data, print_lines, table
from conveyor_cli.display.resources import document_of
from conveyor_cli.display.views import VIEWS, View
from conveyor_cli.display.watching import watch
from conveyor_grpc.clients import RouterAdminClient
from conveyor_raft.cli.lazy_group import examples


@click.command(
    epilog=examples(
        "conveyor get pipelines",
        "conveyor get services -o json",
        "conveyor get assignments flights --watch",
        "conveyor get documents -o yaml > backup.yaml",
    ),
)
@click.argument("kind", type=KindParam(VIEWS))
@click.argument("name", required=False, default="", metavar="[[NAMESPACE/]NAME]")
@click.option("-n", "--namespace", default="", help="List only this namespace. [default: all]")
@click.option("-w", "--watch", "watching", is_flag=True, help="Keep showing changes until Ctrl-C.")
@click.option(
    "--interval",
    type=click.FloatRange(0.1, 3_600),
    default=2.0,
    show_default=True,
    metavar="SECONDS",
    help="The polling interval for --watch.",
)
@connected_command
def get(
    context: CommandContext,
    *,
    kind: str,
    name: str,
    namespace: str,
    watching: bool,
    interval: float,
) -> None:
    """List pipelines, services, sidecars and other resources.

    KIND is pipelines, services, sidecars, groups, assignments, positions, namespaces or documents.
    Use sources, transforms, sinks or lookups to list only the documents of that kind.

    NAME selects one resource. For assignments and positions, it selects a pipeline. Documents
    printed with -o yaml can be applied again.
    """
    view = VIEWS[kind]

    async def fetch(client: RouterAdminClient) -> list[Any]:
        return await view.fetch(client, *await resolve_name(client, kind, name, namespace))

    def render(found: list[Any]) -> Printable:
        now = time.time()
        return table(view.columns, [view.row(item, now) for item in found])

    if watching:
        context.run(
            lambda client: watch(
                context,
                client,
                fetch=fetch,
                render=render,
                data=lambda found: _data(view, found),
                interval_s=interval,
            )
        )
        return
    found = context.run(fetch)
    if context.output == "table":
        if found:
            print_lines(render(found))
        else:
            where = f" in namespace {namespace}" if namespace else ""
            click.echo(f"no {kind}{where}", err=True)
    elif view.data is document_of and context.output == "yaml":
        for item in found:
            click.echo(dumped(view.data(item), "yaml", compact=True))
    else:
        print_data(_data(view, found), context.output)


def _data(view: View, found: list[Any]) -> dict[str, Any]:
    return {"kind": f"{view.kind}List", "items": [view.data(item) for item in found]}
