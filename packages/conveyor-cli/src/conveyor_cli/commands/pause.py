"""``conveyor pause`` and ``resume``: a pipeline that stops in order, and goes on where it was."""

import click

from conveyor_cli.arguments.qualified_names import qualified_pipeline
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.output import print_data
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.pipelines.pausing import enable
from conveyor_raft.cli.lazy_group import examples
from conveyor_registry.model import DEFAULT_NAMESPACE


@click.command(
    epilog=examples("conveyor pause flights", "conveyor status flights     until it is Stopped")
)
@click.argument("pipeline", metavar="[NAMESPACE/]PIPELINE")
@click.option("-n", "--namespace", default=DEFAULT_NAMESPACE, show_default=True)
@connected_command
@qualified_pipeline
def pause(context: CommandContext, *, pipeline: str, namespace: str) -> None:
    """Have a pipeline read no more; what it has read comes to its end.

    Its document gets `enabled: false`. To apply a file in which that does not stand resumes it.
    """
    _enable(context, namespace, pipeline, enabled=False)


@click.command(epilog=examples("conveyor resume flights"))
@click.argument("pipeline", metavar="[NAMESPACE/]PIPELINE")
@click.option("-n", "--namespace", default=DEFAULT_NAMESPACE, show_default=True)
@connected_command
@qualified_pipeline
def resume(context: CommandContext, *, pipeline: str, namespace: str) -> None:
    """Have a paused pipeline go on from its positions."""
    _enable(context, namespace, pipeline, enabled=True)


def _enable(context: CommandContext, namespace: str, name: str, *, enabled: bool) -> None:
    """Apply a pipeline's own document with another `enabled`."""
    answer = context.run(lambda client: enable(client, namespace, name, enabled=enabled))
    already = answer.outcome == wire.APPLY_OUTCOME_UNCHANGED
    outcome = "goes on" if enabled else "reads no more"
    if context.output == "table":
        click.echo(f"pipeline {name} {outcome}{' already' if already else ''}")
    else:
        data = {
            "kind": "PauseResult",
            "pipeline": f"{namespace}/{name}",
            "enabled": enabled,
            "changed": not already,
        }
        print_data(data, context.output)
