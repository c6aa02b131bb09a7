"""``conveyor switch``: a running pipeline becomes another version, or goes back to what it was."""

from collections.abc import Sequence
from typing import Any, NoReturn

import click

from conveyor_cli.arguments.durations import DurationParam
from conveyor_cli.commands.apply import files_option, read
from conveyor_cli.commands.checkpoint import end_in_order, wait_option
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.apply_outcomes import problem_lines
from conveyor_cli.display.data_effects import (
    ALL_STAGES,
    after_rejection,
    allow_reset_option,
    effect_lines,
)
from conveyor_cli.display.output import print_data
from conveyor_cli.errors import CommandFailed, ExitCode, shown
from conveyor_config import Manifests
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.checkpoints import switching
from conveyor_operations.checkpoints.file import CheckpointError
from conveyor_operations.checkpoints.locations import read as read_checkpoint
from conveyor_operations.checkpoints.progress import Progress
from conveyor_operations.checkpoints.reports import Reporter
from conveyor_operations.checkpoints.restoring import restore
from conveyor_operations.checkpoints.trial import Trial, watch
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_raft.cli.lazy_group import examples
from conveyor_registry.model import Pipeline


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
    metavar="FOLDER|URL",
    help="Where the savepoint is kept: a folder, or s3://BUCKET/PREFIX.",
)
@click.option(
    "--watch",
    "watch_s",
    type=DurationParam(),
    default="30s",
    show_default=True,
    help="How long the new version has to run.",
)
@click.option(
    "--dead-letters",
    type=click.IntRange(min=0),
    default=0,
    show_default=True,
    help="So many records may become dead letters meanwhile.",
)
@click.option(
    "--rollback/--no-rollback",
    default=True,
    show_default=True,
    help="Go back to the savepoint if it does not run.",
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
    """Have a running pipeline become another version, and go back if that does not run.

    It rests for a savepoint, and goes on with the manifest, which may have other stages and edges.
    Stages keep their state if they keep their database, and their id or have `renamedFrom`.
    If it then cannot start, is
    stuck or makes dead letters, it is restored from the savepoint, and the command exits with 1:
    what sinks have written since then comes again, and is for you to remove.
    """
    manifests = read(paths)
    document = _pipeline_of(manifests)
    place = PipelineRef(document.namespace, document.name)
    allowed = ALL_STAGES if allow_reset else ()
    if not _differs(context, manifests, document, allowed):
        _tell(context, place, "unchanged", f"pipeline {place.name} has this version already")
        return
    end_in_order()
    reporter, progress = Reporter(place, target, _say), Progress(_say)
    try:
        savepoint, before, was_pushed = context.run(
            lambda client: switching.switch(
                client, document, reporter, drain_timeout_s, progress, allow_reset=allowed
            )
        )
    except (OSError, CheckpointError) as error:
        raise CommandFailed(f"no savepoint is written: {error}", ExitCode.REFUSED) from error
    _say(f"pipeline {place.name} has the new version, which is watched for {watch_s:g} s")
    trial = Trial(before, watch_s, dead_letters)
    reason, status = context.run(lambda client: watch(client, document, trial, drain_timeout_s))
    written = trial.since(status, "records_out", "Sink")
    facts = {"savepoint": savepoint, "reason": reason or None, "written": written}
    if not reason:
        said = f"pipeline {place.name} runs in its new version, and has written {written} records"
        _tell(context, place, "switched", said, **facts)
        return
    _say(f"the new version does not run: {reason}")
    back = f"`{switching.way_back(savepoint)}`"
    is_pushed = trial.has_run and (was_pushed or switching.is_pushed(status))
    if is_pushed or not rollback:
        lost = ", but records that were pushed since then do not come again" if is_pushed else ""
        _tell(context, place, "not running", "", **facts)
        raise CommandFailed(
            f"pipeline {place.name} stays in its new version, which does not run",
            ExitCode.REFUSED,
            f"mend it; or {back} goes back{lost}",
        )
    _say(f"going back; if that is interrupted: {back}, then `conveyor resume {place.name}`")
    _go_back(context, place, trial, drain_timeout_s, facts)


def _go_back(
    context: CommandContext,
    place: PipelineRef,
    trial: Trial,
    drain_timeout_s: float,
    facts: dict[str, Any],
) -> NoReturn:
    with read_checkpoint(facts["savepoint"]) as found:
        restored = context.run(
            lambda client: restore(
                client, found, place, drain_timeout_s, Progress(_say), with_document=True
            )
        )
    written = trial.since(restored.before, "records_out", "Sink")
    _tell(context, place, "rolled back", "", **{**facts, "written": written})
    move = "mend the new version, then repeat the command"
    if written:
        move = f"remove the {written} records that its sinks have written: they come again; {move}"
    if restored.runs and (waits := context.run(lambda client: switching.waits_for(client, place))):
        raise CommandFailed(
            f"pipeline {place.name} is back in its old version, and does not run: {waits}",
            ExitCode.REFUSED,
            "if a sink waits for the database of the new version, apply the old manifest with"
            f" `abandonDatabase` of that one, else see `conveyor why {place.name}`; {move}",
        )
    state = "goes on" if restored.runs else "is paused"
    raise CommandFailed(
        f"pipeline {place.name} {state} in its old version, from the savepoint",
        ExitCode.REFUSED,
        move,
    )


def _pipeline_of(manifests: Manifests) -> Pipeline:
    """Return the one document of the files.

    Raises:
        CommandFailed: They have others, or it is not one of a pipeline that runs.
    """
    document, *others = manifests.documents
    if others or not isinstance(document, Pipeline):
        raise CommandFailed(
            "a switch takes the document of one pipeline, and no other: a savepoint has no more",
            ExitCode.REFUSED,
            "`conveyor apply` the others first",
        )
    if not document.plain()["spec"]["enabled"]:
        raise CommandFailed(
            f"pipeline {document.name} has `enabled: false`, so nobody would see whether it runs",
            ExitCode.REFUSED,
            "take that out",
        )
    return document


def _differs(
    context: CommandContext, manifests: Manifests, document: Pipeline, allowed: Sequence[str]
) -> bool:
    """Ask the routers what they would make of a document, if its pipeline rested.

    Raises:
        CommandFailed: They would refuse it.
    """
    for warning in manifests.warnings:
        _say(str(warning))
    sent = [document.canonical()]
    response = context.run(
        lambda client: client.apply(sent, dry_run=True, nothing_under_way=True, allow_reset=allowed)
    )
    for line in problem_lines(manifests, response):
        click.echo(line, err=True)
    outcome = response.documents[0].outcome
    if outcome == wire.APPLY_OUTCOME_REFUSED:
        raise CommandFailed(
            "the document is refused; nothing was changed",
            ExitCode.REFUSED,
            after_rejection(response, allow_reset=bool(allowed)),
        )
    for line in effect_lines(response.documents[0].effects):
        click.echo(line, err=True)
    return outcome != wire.APPLY_OUTCOME_UNCHANGED


def _tell(
    context: CommandContext, place: PipelineRef, outcome: str, said: str, **facts: Any
) -> None:
    if context.output != "table":
        data = {"kind": "SwitchResult", "pipeline": f"{place}", "outcome": outcome, **facts}
        print_data(data, context.output)
    elif said:
        click.echo(said)


def _say(line: str) -> None:
    click.echo(shown(line), err=True)
