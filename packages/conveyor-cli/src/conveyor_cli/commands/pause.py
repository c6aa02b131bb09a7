"""`conveyor pause` and `conveyor resume`: stop a pipeline gracefully and start it again."""

import click

from conveyor_cli.arguments.qualified_names import qualified_pipeline
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.output import print_data
from conveyor_cli.display.slot_warnings import warn_about_slots
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.pipelines.pausing import enable
from conveyor_raft.cli.lazy_group import examples
from conveyor_registry.model import DEFAULT_NAMESPACE


@click.command(
    epilog=examples(
        "conveyor pause flights", "conveyor status flights     shows Stopped once it has drained"
    )
)
@click.argument("pipeline", metavar="[NAMESPACE/]PIPELINE")
@click.option(
    "-n", "--namespace", default=DEFAULT_NAMESPACE, show_default=True, help="The namespace."
)
@connected_command
@qualified_pipeline
def pause(context: CommandContext, *, pipeline: str, namespace: str) -> None:
    """Stop a pipeline's sources, and let its in-flight records drain.

    This sets `enabled: false` in the pipeline's document. Applying a manifest without that setting
    resumes the pipeline.
    """
    context.run(lambda client: warn_about_slots(client, namespace, pipeline))
    _enable(context, namespace, pipeline, enabled=False)


@click.command(epilog=examples("conveyor resume flights"))
@click.argument("pipeline", metavar="[NAMESPACE/]PIPELINE")
@click.option(
    "-n", "--namespace", default=DEFAULT_NAMESPACE, show_default=True, help="The namespace."
)
@connected_command
@qualified_pipeline
def resume(context: CommandContext, *, pipeline: str, namespace: str) -> None:
    """Resume a paused pipeline from its committed positions."""
    _enable(context, namespace, pipeline, enabled=True)


def _enable(context: CommandContext, namespace: str, name: str, *, enabled: bool) -> None:
    """Set `enabled` in the pipeline's document, and print the result."""
    answer = context.run(lambda client: enable(client, namespace, name, enabled=enabled))
    already = answer.outcome == wire.APPLY_OUTCOME_UNCHANGED
    outcome = "resumed" if enabled else "paused"
    if context.output == "table":
        click.echo(f"pipeline {name} {'was already ' if already else ''}{outcome}")
    else:
        data = {
            "kind": "PauseResult",
            "pipeline": f"{namespace}/{name}",
            "enabled": enabled,
            "changed": not already,
        }
        print_data(data, context.output)
