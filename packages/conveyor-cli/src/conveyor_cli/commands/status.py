"""``conveyor status``: how the cluster, its pipelines and its sidecars are."""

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
@click.option("-n", "--namespace", default="", help="Only this namespace. [default all]")
@click.option("-w", "--watch", "watching", is_flag=True, help="Show changes until Ctrl-C.")
@click.option(
    "--interval",
    type=click.FloatRange(0.1, 3_600),
    default=1.0,
    show_default=True,
    metavar="SECONDS",
    help="How often --watch looks.",
)
@connected_command
@qualified_pipeline
def status(
    context: CommandContext, *, pipeline: str, namespace: str, watching: bool, interval: float
) -> None:
    """Show routers and their leader, pipelines with counters and rates, sidecars.

    Counters are what all sidecars of a pipeline have counted since it was made. After a sidecar was
    killed, or another router began to lead, some of that may be missing; then the pipeline's line
    says since when the counts are complete. Rates are those of the last heartbeats. What comes
    again after a failure counts again, so IN may stay above OUT: `conveyor audit` says whether
    anything is missing. An error is shown for 10 minutes.

    While a sidecar does not report, the totals of its stages end in `+` and their current figures
    are `?`. Exits with 4 when nothing can be agreed, or the leader does not respond.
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
