"""`conveyor explain`: report what became of a record."""

from dataclasses import asdict

import click

from conveyor_cli.arguments.qualified_names import qualified_pipeline
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.lines import Text
from conveyor_cli.display.output import print_data, print_lines, table
from conveyor_cli.errors import ExitCode, shown
from conveyor_operations.identity import sidecar_channel
from conveyor_operations.overview.figures import age
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_operations.records.explaining import explain_record
from conveyor_operations.records.outcome import RecordOutcome
from conveyor_raft.cli.lazy_group import examples
from conveyor_registry.model import DEFAULT_NAMESPACE

_STEPS_MAX = 40


@click.command(
    epilog=examples(
        "conveyor explain orders --partition 3 --offset 1042",
        "conveyor explain orders --stage refunds --partition 0 --offset 7 -o json",
    ),
)
@click.argument("pipeline", metavar="[NAMESPACE/]PIPELINE")
@click.option(
    "-n", "--namespace", default=DEFAULT_NAMESPACE, show_default=True, help="The namespace."
)
@click.option("--stage", default="", help="The source, if the pipeline has several.")
@click.option("--partition", help="The source's partition, if it has several.")
@click.option(
    "--offset",
    type=click.IntRange(0),
    required=True,
    metavar="N",
    help="The record's offset, as in `conveyor dlq show` or `conveyor tap -o json`.",
)
@connected_command
@qualified_pipeline
def explain(
    context: CommandContext,
    *,
    pipeline: str,
    namespace: str,
    stage: str,
    partition: str | None,
    offset: int,
) -> None:
    """Show what became of a record.

    For each branch of the pipeline, the command reports whether the record is in flight, written,
    filtered, dropped or a dead letter. It connects to every sidecar. Sidecars keep only recent
    outcomes, so that of an older record is reported as no longer known. Exits with 4 if the result
    is incomplete and a sidecar did not respond.
    """
    ref = PipelineRef.parse(f"{namespace}/{pipeline}")
    found = context.run(
        lambda client: explain_record(
            client,
            ref,
            sidecar_channel,
            stage=stage,
            partition=partition,
            offset=offset,
            timeout_s=context.timeout_s,
        )
    )
    if context.output == "table":
        _show(found)
    else:
        print_data({"kind": "RecordOutcome", "pipeline": str(ref), **asdict(found)}, context.output)
    if found.unreachable and not found.complete:
        raise click.exceptions.Exit(int(ExitCode.UNAVAILABLE))


def _show(found: RecordOutcome) -> None:
    print_lines(Text(shown(found.sentence), style="bold"))
    rows = [
        (
            None if step.seconds_ago is None else age(step.seconds_ago),
            step.sidecar or None,
            step.records,
            step.description,
        )
        for step in found.steps[:_STEPS_MAX]
    ]
    if rows:
        print_lines(table(("AGE", "SIDECAR", "RECORDS", "STEP"), rows))
    if len(found.steps) > _STEPS_MAX:
        click.echo(f"… and {len(found.steps) - _STEPS_MAX} more steps; use -o json for all")
    for note in found.notes:
        click.echo(shown(note))
