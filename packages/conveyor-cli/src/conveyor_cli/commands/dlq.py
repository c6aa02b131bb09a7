"""`conveyor dlq`: list, show, edit, redrive and drop a pipeline's dead letters."""

import asyncio
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import click

from conveyor_cli.arguments.qualified_names import qualified_pipeline
from conveyor_cli.commands.dlq_edit import edit
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display import dead_letter_views as letter_views
from conveyor_cli.display.output import print_data, print_lines
from conveyor_cli.errors import CommandFailed, ExitCode, shown
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.wire import dead_letters_pb2 as wire
from conveyor_operations.dead_letters.data import groups as groups_of
from conveyor_operations.dead_letters.data import letter as letter_data
from conveyor_operations.dead_letters.requests import (
    list_groups,
    new_redrive_id,
    require_responses,
    run_redrive,
)
from conveyor_operations.dead_letters.sidecars import (
    Answers,
    Holder,
    Redrive,
    Wanted,
    ask,
    letter_name,
    possible_holders,
)
from conveyor_operations.identity import sidecar_channel
from conveyor_operations.overview.figures import counted, dead_letters_command
from conveyor_raft.cli.lazy_group import examples
from conveyor_registry.model import DEFAULT_NAMESPACE
from conveyor_sdk.wire.record_pb2 import Record

Command = Callable[..., None]


@click.group(
    commands=[edit],
    epilog=examples(
        "conveyor dlq ls flights                         list failures by stage and reason",
        "conveyor dlq show flights 5e0c11aa              show one dead letter in full",
        "conveyor dlq edit flights 17@sidecar-1          correct its record",
        "conveyor dlq redrive flights --group 5e0c11aa   retry them after fixing the service",
        "conveyor dlq drop flights --group 5e0c11aa      delete them",
    ),
)
def dlq() -> None:
    """List, show, edit, redrive or drop dead letters.

    A record that a stage cannot process becomes a dead letter. It is acknowledged so that the
    pipeline can continue, and the sidecar stores it with the reason. These commands connect to each
    sidecar directly, so the sidecars' addresses must be reachable from this machine. If a sidecar
    does not respond, the command names it and fails: with exit code 4 if it only reads, and with 5
    if it may have changed dead letters on other sidecars.
    """


def _selecting(function: Command) -> Command:
    """Add the pipeline argument and the options that select dead letters."""
    for option in reversed(
        (
            click.argument("pipeline", metavar="[NAMESPACE/]PIPELINE"),
            click.option(
                "-n",
                "--namespace",
                default=DEFAULT_NAMESPACE,
                show_default=True,
                help="The namespace.",
            ),
            click.option("--stage", default="", help="Select only this stage's dead letters."),
            click.option(
                "--group", default="", help="Select only this group; see `conveyor dlq ls`."
            ),
            click.option(
                "--filter",
                "predicate",
                default="",
                metavar="PREDICATE",
                help=(
                    "Select only records that match this predicate on key, type, event_time "
                    "or headers, written like an edge's `when`."
                ),
            ),
        )
    ):
        function = option(function)
    return function


_letters_option = click.option(
    "--letter",
    "letters",
    multiple=True,
    metavar="NUMBER@SIDECAR",
    help="Select only this dead letter. Repeatable.",
)


@dlq.command(
    "ls",
    epilog=examples(
        "conveyor dlq ls flights",
        'conveyor dlq ls flights --filter \'headers["carrier"] == "AA"\' -o json',
    ),
)
@_selecting
@connected_command
@qualified_pipeline
def ls(
    context: CommandContext,
    *,
    pipeline: str,
    namespace: str,
    stage: str,
    group: str,
    predicate: str,
) -> None:
    """List a pipeline's dead letters, grouped by stage and reason.

    A group is identified by a fingerprint of its stage and reason, which ignores numbers, IDs and
    quoted words. SENT counts the dead letters that an interrupted redrive has already sent. You can
    pass the value in LATEST to `conveyor dlq show`.
    """
    wanted = Wanted(f"{namespace}/{pipeline}", stage, group, predicate)
    answers = context.run(lambda client: _groups(context, client, wanted))
    view = groups_of(answers.given)
    if context.output == "table":
        if view:
            print_lines(letter_views.groups_table(view))
        elif answers.given and not answers.away:
            click.echo(f"no dead letters in {wanted.pipeline}", err=True)
    else:
        away = [{"sidecar": one.sidecar_id, "letters": one.letters} for one in answers.away]
        data = {"kind": "DeadLetterGroups", "pipeline": wanted.pipeline, "groups": view}
        complete = bool(answers.given) and not answers.away
        print_data({**data, "away": away, "complete": complete}, context.output)
    report_unavailable(answers.away)
    require_responses(wanted.pipeline, answers.away, asked=bool(answers.given))


@dlq.command(
    "show",
    epilog=examples(
        "conveyor dlq show flights 17@sidecar-1",
        "conveyor dlq show flights 5e0c11aa --payload > payload.json",
    ),
)
@click.argument("pipeline", metavar="[NAMESPACE/]PIPELINE")
@click.argument("letter", metavar="LETTER|GROUP")
@click.option(
    "-n", "--namespace", default=DEFAULT_NAMESPACE, show_default=True, help="The namespace."
)
@click.option("--original", is_flag=True, help="Show the record as it was before any edit.")
@click.option("--payload", is_flag=True, help="Write only the payload's bytes, for a file or pipe.")
@connected_command
@qualified_pipeline
def show(
    context: CommandContext,
    *,
    pipeline: str,
    letter: str,
    namespace: str,
    original: bool,
    payload: bool,
) -> None:
    """Show a dead letter's record, reason, stack trace and origin.

    LETTER is a name such as 17@sidecar-1. For a GROUP, its latest dead letter is shown. A binary
    payload is shown in hexadecimal.
    """
    name = f"{namespace}/{pipeline}"

    async def work(client: RouterAdminClient) -> tuple[str, wire.Letter, list[Holder]]:
        chosen, away = letter, []
        if "@" not in letter:
            answers = await _groups(context, client, Wanted(name, group=letter))
            found = groups_of(answers.given)
            away = answers.away
            if not found:
                return "", wire.Letter(), away
            chosen = str(max(found, key=lambda one: int(one["last_ms"]))["latest"])
        number, _ = _named(chosen)
        read = await ask(
            await possible_holders(client, name),
            Wanted(name, letters=[chosen]),
            lambda one, selection: one.read(
                selection, from_number=number, letters_max=1, original=original
            ),
            sidecar_channel,
            timeout_s=context.timeout_s,
        )
        whole = [page.letters[0] for page in read.given.values() if page.letters]
        return chosen, whole[0] if whole else wire.Letter(), [*away, *read.away]

    chosen, found, away = context.run(work)
    report_unavailable(away)
    if not found.pipeline:
        require_responses(name, away)
        raise CommandFailed(
            f"{name} has no dead letter {letter!r}",
            ExitCode.NOT_FOUND,
            f"run `{dead_letters_command(name)}` to list the dead letters",
        )
    data = letter_data(chosen, found)
    if payload:
        _write_payload(found)
    elif context.output == "table":
        click.echo(letter_views.letter_text(data, found, original=original))
    else:
        print_data({"kind": "DeadLetter", **data}, context.output)


@dlq.command(
    "redrive",
    epilog=examples(
        "conveyor dlq redrive flights --group 5e0c11aa --dry-run",
        "conveyor dlq redrive flights --group 5e0c11aa --rate 200",
        "conveyor dlq redrive flights --to enrich --letter 17@sidecar-1",
    ),
)
@_selecting
@_letters_option
@click.option(
    "--to",
    "to_stage",
    default="",
    metavar="STAGE",
    help="Send the records to this transform or sink. [default: the stage that failed]",
)
@click.option(
    "--rate",
    type=click.FloatRange(0, min_open=True),
    help="Maximum dead letters per second. [default: no limit]",
)
@click.option("--dry-run", is_flag=True, help="Count the dead letters without sending them.")
@connected_command
@qualified_pipeline
def redrive(
    context: CommandContext,
    *,
    pipeline: str,
    namespace: str,
    stage: str,
    group: str,
    predicate: str,
    letters: Sequence[str],
    to_stage: str,
    rate: float | None,
    dry_run: bool,
) -> None:
    """Send dead letters through their pipeline again, after you have fixed the cause.

    A dead letter is removed once its record is acknowledged: written, filtered or dead-lettered
    again. You can interrupt the command at any time. Records already sent are still processed, the
    others are kept, and running the command again resumes the redrive.

    A redriven record keeps its ID, so a sink or transform with a database ignores it if a replay
    has already processed it. With --to it gets a new ID.
    """
    wanted = _wanted(f"{namespace}/{pipeline}", stage, group, predicate, letters)
    replay = new_redrive_id()

    async def work(client: RouterAdminClient) -> Redrive:
        try:
            return await run_redrive(
                client,
                wanted,
                sidecar_channel,
                _show_progress,
                replay=replay,
                to_stage=to_stage,
                rate=rate or 0,
                dry_run=dry_run,
            )
        except asyncio.CancelledError:
            if not dry_run:
                click.echo(
                    "\nrecords already sent will be processed; the other dead letters are kept",
                    err=True,
                )
            raise

    done = context.run(work)
    total, away = done.total, done.away
    left: dict[str, Any] = {"unfit": total.unfit, "stray": total.stray}
    if dry_run:
        data = {"dry_run": True, "letters": total.sent, "repeated": total.repeated, **left}
        _print_result(context, data, letter_views.would_be_redriven(total))
        report_unavailable(away)
        require_responses(wanted.pipeline, away)
        return
    data = {
        "replay": replay,
        "sent": total.sent,
        "repeated": total.repeated,
        "ended": total.ended,
        "failed": total.failed,
        **left,
    }
    _print_result(context, data, letter_views.redriven(total))
    if total.reason:
        click.secho(f"latest failure: {shown(total.reason)}", fg="yellow", err=True)
    report_unavailable(away)
    exit_if_partial(away, total.sent - total.ended + total.stray)


@dlq.command(
    "drop",
    epilog=examples(
        "conveyor dlq drop flights --group 5e0c11aa",
        "conveyor dlq drop flights --letter 17@sidecar-1 --yes",
    ),
)
@_selecting
@_letters_option
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@connected_command
@qualified_pipeline
def drop(
    context: CommandContext,
    *,
    pipeline: str,
    namespace: str,
    stage: str,
    group: str,
    predicate: str,
    letters: Sequence[str],
    yes: bool,
) -> None:
    """Delete dead letters permanently. Their records are lost.

    Dead letters that arrive while the confirmation prompt is open are kept.
    """
    wanted = _wanted(f"{namespace}/{pipeline}", stage, group, predicate, letters)
    unseen: list[Holder] = []
    if not yes:
        if not sys.stdin.isatty():
            raise click.UsageError("there is no terminal to confirm on: give --yes")
        answers = context.run(lambda client: _groups(context, client, wanted))
        unseen = answers.away
        seen = {sidecar_id: one.next_number for sidecar_id, one in answers.given.items()}
        wanted = replace(wanted, below=seen)
        number = _total(groups_of(answers.given))
        amount = counted(number, "dead letter")
        click.confirm(f"Drop {amount} of {wanted.pipeline}?", abort=True, err=True)

    async def work(client: RouterAdminClient) -> Answers[int]:
        return await ask(
            await possible_holders(client, wanted.pipeline),
            wanted,
            lambda one, selection: one.drop(selection),
            sidecar_channel,
            timeout_s=context.timeout_s,
        )

    dropped = context.run(work)
    _print_result(context, {"letters": sum(dropped.given.values())}, "dropped")
    away = [*unseen, *dropped.away]
    report_unavailable(away)
    exit_if_partial(away)


async def _groups(
    context: CommandContext, client: RouterAdminClient, wanted: Wanted
) -> Answers[wire.ListGroupsResponse]:
    return await list_groups(client, wanted, sidecar_channel, timeout_s=context.timeout_s)


def _write_payload(found: wire.Letter) -> None:
    if not found.record:
        raise CommandFailed("this dead letter's record was not stored", ExitCode.NOT_FOUND)
    payload = Record.FromString(found.record).payload
    if sys.stdout.isatty():
        click.echo(shown(payload.decode(errors="backslashreplace")))
    else:
        click.echo(payload, nl=False)


def _show_progress(holder: Holder, progress: wire.RedriveProgress) -> None:
    if sys.stderr.isatty():
        line = f"{shown(holder.sidecar_id)}: {progress.sent} sent, {progress.ended} acknowledged"
        click.echo(f"\r{line}", nl=progress.done, err=True)


def _total(groups: Sequence[dict[str, Any]]) -> int:
    return sum(group["letters"] for group in groups)


def _print_result(context: CommandContext, data: dict[str, Any], words: str) -> None:
    if context.output == "table":
        number = data.get("letters")
        noun = "dead letter" if number == 1 else "dead letters"
        click.echo(words if number is None else f"{number} {noun} {words}")
    else:
        print_data({"kind": "DeadLetterResult", **data}, context.output)


def _wanted(*given: Any) -> Wanted:
    """Build the selection, and report an invalid dead-letter name as a usage error."""
    try:
        return Wanted(*given)
    except ValueError as error:
        raise click.UsageError(str(error)) from None


def _named(text: str) -> tuple[int, str]:
    """Split a dead letter's name into number and sidecar, or raise a usage error."""
    try:
        return letter_name(text)
    except ValueError as error:
        raise click.UsageError(str(error)) from None


def report_unavailable(away: Sequence[Holder]) -> None:
    """Print the sidecars that did not respond to standard error."""
    for holder in away:
        letters = counted(holder.letters, "dead letter")
        had = f"; it last reported about {letters}" if holder.letters else ""
        why = f"at {shown(holder.endpoint)} does not respond"
        if holder.successor:
            why = f"has been replaced by {shown(holder.successor)} at {shown(holder.endpoint)}"
        elif holder.removed:
            why = "has left the cluster"
        click.secho(f"sidecar {shown(holder.sidecar_id)} {why}{had}", fg="yellow", err=True)


def exit_if_partial(away: Sequence[Holder], failed: int = 0) -> None:
    """Exit with the code for an unknown outcome if any work was left undone."""
    if failed or away:
        raise click.exceptions.Exit(int(ExitCode.UNKNOWN))
