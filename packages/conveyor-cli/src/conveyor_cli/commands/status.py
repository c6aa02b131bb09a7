"""`conveyor status`: show the state of the routers, pipelines and sidecars."""

import click

from conveyor_cli.arguments.qualified_names import qualified_pipeline
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.cluster_view import IN_FULL_MAX, rendered
from conveyor_cli.display.output import print_data, print_lines
from conveyor_cli.display.watching import watch
from conveyor_grpc.clients import RouterAdminClient
from conveyor_operations.overview.cluster import ClusterView, look, require_available
from conveyor_operations.overview.data import structured
from conveyor_raft.cli.lazy_group import examples


@click.command(
    epilog=examples(
        "conveyor status",
        "conveyor status flights --watch",
        "conveyor status -o json",
    ),
)
@click.argument("pipeline", required=False, default="", metavar="[[NAMESPACE/]PIPELINE]")
@click.option("-n", "--namespace", default="", help="Show only this namespace. [default: all]")
@click.option("-w", "--watch", "watching", is_flag=True, help="Keep showing changes until Ctrl-C.")
@click.option(
    "--interval",
    type=click.FloatRange(0.1, 3_600),
    default=1.0,
    show_default=True,
    metavar="SECONDS",
    help="The polling interval for --watch.",
)
@connected_command
@qualified_pipeline
def status(
    context: CommandContext, *, pipeline: str, namespace: str, watching: bool, interval: float
) -> None:
    """Show the state of routers, pipelines and sidecars, with counters and rates.

    Counters are totals over all sidecars since the pipeline was created. Some counts may be lost
    when a sidecar is killed or the leader changes; the pipeline's line then says since when they
    are complete. Rates come from the latest heartbeats. Redelivered records are counted again, so
    IN may stay above OUT; use `conveyor audit` to check whether records are missing. An error is
    shown for 10 minutes.

    While a sidecar does not report, the totals of its stages end in `+` and their current figures
    are `?`. Exits with 4 if the routers cannot commit changes or the leader does not respond.
    """

    async def fetch(client: RouterAdminClient) -> ClusterView:
        as_data = context.output != "table"
        return await look(
            client,
            context.endpoints,
            namespace,
            pipeline,
            problems=as_data,
            in_full_max=0 if as_data else IN_FULL_MAX,
        )

    if watching:
        context.run(
            lambda client: watch(
                context,
                client,
                fetch=fetch,
                render=rendered,
                data=structured,
                interval_s=interval,
            )
        )
        return
    view = context.run(fetch)
    if context.output == "table":
        print_lines(rendered(view))
    else:
        print_data(structured(view), context.output)
    require_available(view)
