"""`conveyor seek`: move a source to another position."""

from collections.abc import Sequence

import click

from conveyor_cli.arguments.qualified_names import qualified_pipeline
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.assignment_views import position_data
from conveyor_cli.display.data_effects import can_ask, effect_data, effect_lines
from conveyor_cli.display.output import print_data
from conveyor_cli.errors import shown
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire import checkpoint_pb2
from conveyor_operations.pipelines.positions import (
    START,
    PositionError,
    check,
    position_text,
)
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_operations.pipelines.seeking import seek_source
from conveyor_raft.cli.lazy_group import examples
from conveyor_registry.model import DEFAULT_NAMESPACE


class PositionParam(click.ParamType[str]):
    """`start`, or a position as `conveyor get positions` shows it."""

    name = "position"

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> str:
        """Check the syntax. The position is compared with the committed one later."""
        text = str(value)
        try:
            check(text)
        except PositionError as mistake:
            self.fail(str(mistake), param, ctx)
        return text


@click.command(
    epilog=examples(
        "conveyor seek flights --to start --dry-run",
        "conveyor seek flights --to start --reset-state",
        "conveyor seek flights --partition p3 --to 64000",
        "conveyor seek orders --to 2026-01-31T12:00:00Z",
        "conveyor seek files --to 2013-02.csv",
        "conveyor seek flights --stage archive --partition a.csv --partition b.csv --to start",
    ),
)
@click.argument("pipeline", metavar="[NAMESPACE/]PIPELINE")
@click.option(
    "--to",
    "target",
    type=PositionParam(),
    required=True,
    metavar="start|OFFSET|TIME|POSITION",
    help=(
        "`start`, the next offset to read (for a source with stable offsets), a time with its UTC "
        "offset (for Kafka, NATS and Redis), or a position as `conveyor get positions` shows it."
    ),
)
@click.option(
    "--stage",
    default="",
    help="The source's stage ID. Required if the pipeline has several sources.",
)
@click.option(
    "--partition",
    "partitions",
    multiple=True,
    help="The partition to move. Repeatable. [default: all]",
)
@click.option(
    "-n", "--namespace", default=DEFAULT_NAMESPACE, show_default=True, help="The namespace."
)
@click.option(
    "--reset-state",
    is_flag=True,
    help="Also clear the state of downstream transforms, so that they count no record twice.",
)
@click.option("--dry-run", is_flag=True, help="Report what would happen without changing anything.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@connected_command
@qualified_pipeline
def seek(
    context: CommandContext,
    *,
    pipeline: str,
    target: str,
    stage: str,
    partitions: Sequence[str],
    namespace: str,
    reset_state: bool,
    dry_run: bool,
    yes: bool,
) -> None:
    """Move a source to another position, to replay or skip records.

    Seeking backward replays records as new ones, so even deduplicating sinks write them again.
    Seeking forward skips the records in between. A completed pipeline runs again. The command does
    not wait for in-flight records, so only some of them may be written.

    The output names the transforms that would count records twice and the sinks that would write
    them again.
    """

    def run(*, dry_run: bool) -> wire.SeekResponse:
        return context.run(
            lambda client: seek_source(
                client,
                PipelineRef(namespace, pipeline),
                target,
                stage=stage,
                partitions=partitions,
                reset_state=reset_state,
                dry_run=dry_run,
            )
        )

    if not (yes or dry_run) and can_ask():
        found = run(dry_run=True)
        moves = [f"  {_move(one, target)}" for one in found.before]
        listed = "\n".join([*moves, *effect_lines(found.effects)])
        click.confirm(f"Move these positions?\n{listed}\n", abort=True, err=True)
    answer = run(dry_run=dry_run)
    if context.output == "table":
        for one in answer.before:
            click.echo(f"{_move(one, target)}{' (dry run)' if dry_run else ''}")
        for line in effect_lines(answer.effects):
            click.echo(line)
        return
    data = {
        "kind": "SeekResult",
        "dry_run": dry_run,
        "before": [position_data(one) for one in answer.before],
        "effects": effect_data(answer.effects),
    }
    print_data(data, context.output)


def _move(before: checkpoint_pb2.Position, target: str) -> str:
    """Describe the move of one partition."""
    since = position_text(before) or "the beginning"
    if before.HasField("position") and since != str(before.ordinal):
        since += f" (record {before.ordinal:,})"
    place = f"{before.pipeline} {before.stage} {before.partition}"
    return shown(f"{place}: from {since} to {'the beginning' if target == START else target}")
