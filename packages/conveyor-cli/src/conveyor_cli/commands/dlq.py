"""``conveyor dlq``: dead letters of a pipeline, seen, sent on their way again, dropped."""

import asyncio
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import click

from conveyor_cli.arguments.qualified_names import qualified_pipeline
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
from conveyor_operations.overview.figures import dead_letters_command
from conveyor_raft.cli.lazy_group import examples
from conveyor_registry.model import DEFAULT_NAMESPACE

Command = Callable[..., None]


@click.group(
    epilog=examples(
        "conveyor dlq ls flights                         what failed, how often, why",
        "conveyor dlq show flights 5e0c11aa              one of them, whole",
        "conveyor dlq redrive flights --group 5e0c11aa   after the service was mended",
        "conveyor dlq drop flights --group 5e0c11aa      nobody needs them",
    ),
)
def dlq() -> None:
    """Look at dead letters, redrive them, drop them.

    A record that no attempt got through its stage becomes a dead letter: it has ended, the pipeline
    goes on, and the record is kept with the reason by the sidecar that met it. These commands ask
    the routers which sidecars there are, and then each sidecar itself, so its address must be
    reachable from here. If a sidecar does not respond, the command names it and fails: with exit
    code 4 if it only reads, and with 5 if it may have changed the letters of other sidecars.
    """


def _selecting(function: Command) -> Command:
    """The pipeline, and the options that choose among its letters."""
    for option in reversed(
        (
            click.argument("pipeline", metavar="[NAMESPACE/]PIPELINE"),
            click.option("-n", "--namespace", default=DEFAULT_NAMESPACE, show_default=True),
            click.option("--stage", default="", help="Only letters that this stage gave up."),
            click.option("--group", default="", help="Only one group; see `conveyor dlq ls`."),
            click.option(
                "--filter",
                "predicate",
                default="",
                metavar="PREDICATE",
                help="Only records for which it holds, as in an edge's `when`:"
                " key, type, event_time, headers.",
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
    help="Only this letter; may be given several times.",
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
    """List a pipeline's dead letters, those together that failed in the same way.

    A group is named by a fingerprint of stage and reason; numbers, ids and quoted words in a reason
    do not count. SENT are letters of a redrive that was interrupted. LATEST can be given to `show`.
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
    say_away(answers.away)
    require_responses(wanted.pipeline, answers.away, asked=bool(answers.given))


@dlq.command(
    "show",
    epilog=examples(
        "conveyor dlq show flights 17@sidecar-1",
        "conveyor dlq show flights 5e0c11aa -o json | jq -r .record.payload_base64 | base64 -d",
    ),
)
@click.argument("pipeline", metavar="[NAMESPACE/]PIPELINE")
@click.argument("letter", metavar="LETTER|GROUP")
@click.option("-n", "--namespace", default=DEFAULT_NAMESPACE, show_default=True)
@connected_command
@qualified_pipeline
def show(context: CommandContext, *, pipeline: str, letter: str, namespace: str) -> None:
    """Show one dead letter whole: record, reason, stack trace, where it came from.

    LETTER is a name like 17@sidecar-1; of a GROUP the latest letter is shown. A payload that is
    text is shown as text, any other in hexadecimal.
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
            lambda one, selection: one.read(selection, from_number=number, letters_max=1),
            sidecar_channel,
            timeout_s=context.timeout_s,
        )
        whole = [page.letters[0] for page in read.given.values() if page.letters]
        return chosen, whole[0] if whole else wire.Letter(), [*away, *read.away]

    chosen, found, away = context.run(work)
    say_away(away)
    if not found.pipeline:
        require_responses(name, away)
        raise CommandFailed(
            f"{name} has no dead letter {letter!r}",
            ExitCode.NOT_FOUND,
            f"`{dead_letters_command(name)}` lists what there is",
        )
    data = letter_data(chosen, found)
    if context.output == "table":
        click.echo(letter_views.letter_text(data, found))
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
    help="Begin at this transform or sink. [default: the one that gave the letter up]",
)
@click.option(
    "--rate",
    type=click.FloatRange(0, min_open=True),
    help="Letters per second. [default: as they go]",
)
@click.option("--dry-run", is_flag=True, help="Say what would be sent; send nothing.")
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
    """Send dead letters through their pipeline again, once their service is mended.

    A letter is removed when its record has ended: written, filtered, or a dead letter once more.
    Interrupt it whenever you like: what was sent is seen through, the rest stays, and the same
    command resumes. A redriven record keeps its ID, so a sink or transform with a database ignores
    it if a replay has already processed it. With --to it gets a new ID.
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
        say_away(away)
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
        click.secho(f"the latest failure: {shown(total.reason)}", fg="yellow", err=True)
    say_away(away)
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
@click.option("-y", "--yes", is_flag=True, help="Do not ask.")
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
    """Remove dead letters for good; their records are lost.

    What comes while you are asked stays.
    """
    wanted = _wanted(f"{namespace}/{pipeline}", stage, group, predicate, letters)
    unseen: list[Holder] = []
    if not yes:
        if not sys.stdin.isatty():
            raise click.UsageError("nobody can be asked here: give --yes")
        answers = context.run(lambda client: _groups(context, client, wanted))
        unseen = answers.away
        seen = {sidecar_id: one.next_number for sidecar_id, one in answers.given.items()}
        wanted = replace(wanted, below=seen)
        number = _total(groups_of(answers.given))
        click.confirm(f"Drop {number} dead letters of {wanted.pipeline}?", abort=True, err=True)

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
    say_away(away)
    exit_if_partial(away)


async def _groups(
    context: CommandContext, client: RouterAdminClient, wanted: Wanted
) -> Answers[wire.ListGroupsResponse]:
    return await list_groups(client, wanted, sidecar_channel, timeout_s=context.timeout_s)


def _show_progress(holder: Holder, progress: wire.RedriveProgress) -> None:
    if sys.stderr.isatty():
        line = f"{shown(holder.sidecar_id)}: {progress.sent} sent, {progress.ended} ended"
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
    """Return which letters are meant; a name that is none is a mistake on the command line."""
    try:
        return Wanted(*given)
    except ValueError as error:
        raise click.UsageError(str(error)) from None


def _named(text: str) -> tuple[int, str]:
    """Return the number and the sidecar of a letter, as above."""
    try:
        return letter_name(text)
    except ValueError as error:
        raise click.UsageError(str(error)) from None


def say_away(away: Sequence[Holder]) -> None:
    """Name on standard error who did not answer."""
    for holder in away:
        had = f"; it last reported about {holder.letters} letters" if holder.letters else ""
        why = f"at {shown(holder.endpoint)} does not answer"
        if holder.successor:
            why = f"is gone, {shown(holder.successor)} runs at {shown(holder.endpoint)} now"
        elif holder.removed:
            why = "has left the cluster"
        click.secho(f"sidecar {shown(holder.sidecar_id)} {why}{had}", fg="yellow", err=True)


def exit_if_partial(away: Sequence[Holder], failed: int = 0) -> None:
    """End with the code that says look, then repeat, if something was left undone."""
    if failed or away:
        raise click.exceptions.Exit(int(ExitCode.UNKNOWN))
