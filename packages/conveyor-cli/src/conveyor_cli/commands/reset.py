"""`conveyor reset`: clear the state of transforms."""

from collections.abc import Sequence

import click

from conveyor_cli.arguments.qualified_names import qualified_pipeline
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.data_effects import can_ask, effect_data, effect_lines
from conveyor_cli.display.output import print_data
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_raft.cli.lazy_group import examples
from conveyor_registry.model import DEFAULT_NAMESPACE


@click.command(
    epilog=examples(
        "conveyor reset shop --stage totals --dry-run",
        "conveyor reset shop --stage totals --yes",
    ),
)
@click.argument("pipeline", metavar="[NAMESPACE/]PIPELINE")
@click.option(
    "--stage", "stages", multiple=True, required=True, help="The transform to reset. Repeatable."
)
@click.option(
    "-n", "--namespace", default=DEFAULT_NAMESPACE, show_default=True, help="The namespace."
)
@click.option("--dry-run", is_flag=True, help="Report what would happen without changing anything.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@connected_command
@qualified_pipeline
def reset(
    context: CommandContext,
    *,
    pipeline: str,
    stages: Sequence[str],
    namespace: str,
    dry_run: bool,
    yes: bool,
) -> None:
    """Clear a transform's state, without moving the sources.

    The pipeline resumes from its committed positions. To rebuild the state from all records, use
    `conveyor seek PIPELINE --to start --reset-state` instead. The old state stays in the
    transform's database, unused, until you run `conveyor purge PIPELINE`.
    """

    def send(*, dry_run: bool) -> wire.ResetStateResponse:
        return context.run(
            lambda client: client.reset_state(
                pipeline, stages, namespace=namespace, dry_run=dry_run
            )
        )

    if not (yes or dry_run) and can_ask():
        listed = "\n".join(effect_lines(send(dry_run=True).effects))
        click.confirm(f"{listed}\nReset the state?", abort=True, err=True)
    effects = send(dry_run=dry_run).effects
    if context.output != "table":
        data = {"kind": "ResetResult", "dry_run": dry_run, "effects": effect_data(effects)}
        print_data(data, context.output)
        return
    click.echo(f"Pipeline {namespace}/{pipeline}: state {'would be' if dry_run else 'is'} reset")
    for line in effect_lines(effects):
        click.echo(line)
