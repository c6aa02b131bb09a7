"""`conveyor switch`: change a running pipeline's version, with automatic rollback."""

from collections.abc import Sequence
from functools import partial
from typing import Any

import click

from conveyor_cli.arguments.durations import DurationParam
from conveyor_cli.commands.apply import files_option
from conveyor_cli.commands.checkpoint import stop_gracefully_on_sigterm, wait_option
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.apply_outcomes import problem_lines
from conveyor_cli.display.data_effects import allow_reset_option, effect_lines
from conveyor_cli.display.output import print_data
from conveyor_cli.errors import CommandFailed, ExitCode, shown
from conveyor_cli.manifests import read_checked
from conveyor_config import Manifests
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.checkpoints.rollout import Rollout, pipeline_of
from conveyor_operations.overview.figures import counted
from conveyor_operations.pipelines.rejections import (
    ALL_STAGES,
    after_rejection,
    rejected,
    rejection_message,
)
from conveyor_operations.results import SwitchFailedError, SwitchResult
from conveyor_raft.cli.lazy_group import examples


@click.command(
    epilog=examples(
        "conveyor switch -f shop.yaml",
        "conveyor switch -f shop.yaml --to s3://backups/savepoints --watch 5m",
    ),
)
@files_option
@click.option(
    "--to",
    "target",
    default="savepoints/",
    show_default=True,
    metavar="DIRECTORY|URL",
    help="Where to store the savepoint: a directory or s3://BUCKET/PREFIX.",
)
@click.option(
    "--watch",
    "watch_s",
    type=DurationParam(),
    default="30s",
    show_default=True,
    help="How long the new version must run to count as successful.",
)
@click.option(
    "--dead-letters",
    type=click.IntRange(min=0),
    default=0,
    show_default=True,
    help="How many records the new version may dead-letter in that time.",
)
@click.option(
    "--rollback/--no-rollback",
    default=True,
    show_default=True,
    help="Restore the savepoint if the new version fails.",
)
@allow_reset_option
@wait_option
@connected_command
def switch(
    context: CommandContext,
    *,
    paths: Sequence[str],
    target: str,
    watch_s: float,
    dead_letters: int,
    rollback: bool,
    allow_reset: bool,
    drain_timeout_s: float,
) -> None:
    """Switch a running pipeline to a new version, and roll back if it fails.

    The pipeline pauses for a savepoint and resumes with the new manifest, which may have different
    stages and edges. A stage keeps its state if it keeps its database, and either keeps its ID or
    has `renamedFrom`.

    If the new version cannot start, gets stuck or dead-letters too many records, the savepoint is
    restored and the command exits with 1. Records that sinks wrote after the savepoint are then
    written again, so remove the earlier copies.
    """
    manifests = read_checked(paths)
    rollout = Rollout(
        document=pipeline_of(manifests),
        target=target,
        watch_s=watch_s,
        dead_letters_max=dead_letters,
        rollback=rollback,
        allow_reset=ALL_STAGES if allow_reset else (),
        drain_timeout_s=drain_timeout_s,
        say=_say,
    )
    for warning in manifests.warnings:
        _say(str(warning))
    stop_gracefully_on_sigterm()

    async def work(client: RouterAdminClient) -> SwitchResult:
        try:
            return await rollout.run(client, partial(_review, manifests, allow_reset))
        except SwitchFailedError as error:
            _print_result(context, error.result)
            raise

    _print_result(context, context.run(work))


def _review(manifests: Manifests, allow_reset: bool, preview: wire.ApplyResponse) -> None:
    """Print the problems and effects that the dry run found, and fail if it was rejected."""
    for line in problem_lines(manifests, preview):
        click.echo(line, err=True)
    if rejected(preview):
        hint = after_rejection(preview, allow_reset=allow_reset)
        raise CommandFailed(rejection_message(preview), ExitCode.REFUSED, hint)
    for line in effect_lines(preview.documents[0].effects):
        click.echo(line, err=True)


def _print_result(context: CommandContext, result: SwitchResult) -> None:
    name, written = result.pipeline.name, result.records_written
    if context.output != "table":
        data: dict[str, Any] = {
            "kind": "SwitchResult",
            "pipeline": f"{result.pipeline}",
            "outcome": result.outcome,
        }
        if result.savepoint:
            data |= {
                "savepoint": result.savepoint,
                "reason": result.reason or None,
                "written": written,
            }
        print_data(data, context.output)
    elif result.outcome == "unchanged":
        click.echo(f"pipeline {name} already has this version")
    elif result.outcome == "switched":
        records = counted(written, "record")
        click.echo(f"pipeline {name} is running the new version and has written {records}")


def _say(line: str) -> None:
    click.echo(shown(line), err=True)
