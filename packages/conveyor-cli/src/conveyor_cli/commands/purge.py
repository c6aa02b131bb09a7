"""``conveyor purge``: delete what deleted pipelines and stages have left in databases."""

from collections.abc import Iterator
from typing import Any

import click

from conveyor_cli.arguments.qualified_names import qualified_pipeline
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.data_effects import can_ask
from conveyor_cli.display.output import print_data
from conveyor_cli.errors import CommandFailed, ExitCode, shown
from conveyor_grpc.clients import RouterAdminClient
from conveyor_operations.pipelines.leftovers import (
    Leftover,
    Survey,
    delete_leftovers,
    find_leftovers,
)
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_raft.cli.lazy_group import examples
from conveyor_registry.core.data_effects import counted
from conveyor_registry.model import DEFAULT_NAMESPACE


@click.command(epilog=examples("conveyor purge shop --dry-run", "conveyor purge shop --yes"))
@click.argument("pipeline", metavar="[NAMESPACE/]PIPELINE")
@click.option(
    "-n", "--namespace", default=DEFAULT_NAMESPACE, show_default=True, help="The namespace."
)
@click.option(
    "--incarnation",
    type=click.IntRange(min=0),
    help=(
        "Remove only the data of this incarnation, as --dry-run shows it. Use this if another "
        "cluster has a pipeline of the same name in the same database."
    ),
)
@click.option("--dry-run", is_flag=True, help="List the data without removing it.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@connected_command
@qualified_pipeline
def purge(
    context: CommandContext,
    *,
    pipeline: str,
    namespace: str,
    incarnation: int | None,
    dry_run: bool,
    yes: bool,
) -> None:
    """Remove the data that deleted pipelines and stages left in databases.

    This removes the state, deduplication records and retained outputs of a deleted pipeline, or of
    the stages that were removed from or reset in an existing one. It keeps the data of current
    stages and all rows that your handlers wrote. The transforms and sinks must be running.
    """
    if not (yes or dry_run or can_ask()):
        raise click.UsageError("there is no terminal to confirm on: give --yes or --dry-run")
    place = PipelineRef(namespace, pipeline)

    async def find(client: RouterAdminClient) -> Survey:
        survey = await find_leftovers(client, place)
        survey.leftovers = [
            one for one in survey.leftovers if incarnation in {None, one.stored.incarnation}
        ]
        return survey

    survey = context.run(find)
    if survey.leftovers and not dry_run:
        if not yes:
            listed = "\n".join(map(_line, survey.leftovers))
            click.confirm(f"{listed}\nRemove this permanently?", abort=True, err=True)
            confirmed = {one.key for one in survey.leftovers}
            # A stage may have been added back while the prompt was open.
            survey = context.run(find)
            survey.leftovers = [one for one in survey.leftovers if one.key in confirmed]
        context.run(lambda _: delete_leftovers(place, survey))
    if context.output == "table":
        for line in _lines(place, survey, dry_run=dry_run):
            click.echo(line)
    else:
        print_data(_data(place, survey, dry_run=dry_run), context.output)
    for service, why in sorted({**survey.unsupported, **survey.failed}.items()):
        click.secho(shown(f"skipped service {service}: {why}"), fg="yellow", err=True)
    if survey.failed:
        raise CommandFailed(
            f"{counted(len(survey.failed), 'service')} did not respond, so data may be left",
            ExitCode.UNAVAILABLE,
            "check that it and its database are running, then repeat the command",
        )


def _lines(place: PipelineRef, survey: Survey, *, dry_run: bool) -> Iterator[str]:
    if survey.leftovers:
        yield f"Pipeline {place}: {'would remove' if dry_run else 'removed'}"
        yield from map(_line, survey.leftovers)
    else:
        yield f"Pipeline {place}: nothing to remove"
    if survey.exists:
        yield "The pipeline exists, so the data of its current stages stays."
    yield shown(
        f"Services with a database that are running: {', '.join(survey.asked) or 'none'}."
        " To purge another one, start it and repeat the command."
    )


def _line(one: Leftover) -> str:
    stored = one.stored
    return shown(
        f"  stage {stored.stage} (incarnation {stored.incarnation}) in the database of"
        f" {one.holder.service}: {counted(stored.state_entries, 'state row')},"
        f" {counted(stored.deduplication_records, 'deduplication record')},"
        f" {counted(stored.retained_outputs, 'row')} of retained outputs"
    )


def _data(place: PipelineRef, survey: Survey, *, dry_run: bool) -> dict[str, Any]:
    return {
        "kind": "PurgeResult",
        "pipeline": str(place),
        "dry_run": dry_run,
        "exists": survey.exists,
        "services": survey.asked,
        "stages": [
            {
                "stage": one.stored.stage,
                "incarnation": one.stored.incarnation,
                "service": one.holder.service,
                "database": one.database or None,
                "state_entries": one.stored.state_entries,
                "deduplication_records": one.stored.deduplication_records,
                "retained_outputs": one.stored.retained_outputs,
            }
            for one in survey.leftovers
        ],
        "unsupported": survey.unsupported,
        "failed": survey.failed,
    }
