"""`conveyor delete`: remove documents from the cluster."""

import asyncio
import sys
import time
from collections.abc import Sequence

import click

from conveyor_cli.arguments.kinds import KindParam
from conveyor_cli.arguments.qualified_names import split_name
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.data_effects import effect_data, effect_lines
from conveyor_cli.display.forecast_views import FORECAST_S, forecast_data, forecast_lines
from conveyor_cli.display.output import print_data
from conveyor_cli.display.slot_warnings import warn_about_slots
from conveyor_cli.errors import CommandFailed, ExitCode, shown
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import NotFoundError
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.pipelines.applying import read_manifests
from conveyor_raft.cli.lazy_group import examples
from conveyor_registry.model import DEFAULT_NAMESPACE, DOCUMENT_KINDS, DocumentKey

GONE_INTERVAL_S = 0.1

_KINDS = {f"{kind.lower()}s": kind for kind in DOCUMENT_KINDS}


@click.command(
    epilog=examples(
        "conveyor delete pipeline flights",
        "conveyor delete -f manifests/ --dry-run",
    ),
)
@click.argument("kind", type=KindParam(_KINDS), required=False)
@click.argument("name", required=False, metavar="[[NAMESPACE/]NAME]")
@click.option(
    "-n", "--namespace", default=DEFAULT_NAMESPACE, show_default=True, help="The namespace."
)
@click.option(
    "-f",
    "--filename",
    "paths",
    multiple=True,
    metavar="PATH",
    type=click.Path(allow_dash=True),
    help="Delete the documents in this file or directory. Repeatable.",
)
@click.option("--dry-run", is_flag=True, help="Report what would happen without changing anything.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option(
    "--wait/--no-wait",
    default=True,
    help="Wait up to --timeout for the deletion to finish. [default: wait]",
)
@click.option("--ignore-not-found", is_flag=True, help="Succeed even if a document does not exist.")
@connected_command
def delete(
    context: CommandContext,
    *,
    kind: str | None,
    name: str | None,
    namespace: str,
    paths: Sequence[str],
    dry_run: bool,
    yes: bool,
    wait: bool,
    ignore_not_found: bool,
) -> None:
    """Delete a pipeline or another document.

    A pipeline drains first, and then its positions are deleted, so it starts from scratch if you
    apply it again. To stop a pipeline and keep its positions, use `conveyor pause` or apply it with
    `enabled: false`. A dry run shows what would stop, as `conveyor plan` does.

    State and deduplication records stay in the databases of its transforms and sinks, unused. The
    output names them, and `conveyor purge` removes them.
    """
    keys = _keys(kind, name, namespace, paths)
    context.run(lambda client: _warn(client, keys))
    if not (yes or dry_run) and sys.stdin.isatty():
        listed = "\n".join(f"  {key}" for key in keys)
        click.confirm(f"Delete\n{listed}\n?", abort=True, err=True)

    async def work(client: RouterAdminClient) -> tuple[list[wire.DeleteResponse], list[bool]]:
        answers = [
            await client.delete(
                key.kind, key.name, namespace=key.namespace, dry_run=dry_run, forecast=dry_run
            )
            for key in keys
        ]
        deadline = time.monotonic() + (context.timeout_s if wait and not dry_run else 0)
        return answers, [await _gone(client, key, deadline) for key in keys]

    extended = context.with_extra_time(FORECAST_S) if dry_run else context
    answers, gone = extended.run(work)
    words = [_outcome(answer, done, dry_run) for answer, done in zip(answers, gone, strict=True)]
    if context.output != "table":
        data = {"kind": "DeleteResult", "dry_run": dry_run, **_data(keys, words, answers)}
        if dry_run:
            data["pipelines"] = [
                one for answer in answers for one in forecast_data(answer.forecast)
            ]
        print_data(data, context.output)
    for key, answer, word in zip(keys, answers, words, strict=True):
        for problem in answer.problems:
            click.secho(f"{key}: {shown(problem.message)}", fg="yellow", err=True)
        if context.output == "table":
            click.echo(f"{key} {word}")
            for line in forecast_lines(answer.forecast, str(key)):
                click.echo(line)
            for line in effect_lines(answer.effects):
                click.echo(line)
            if answer.effects:
                where = "" if key.namespace == DEFAULT_NAMESPACE else f" -n {key.namespace}"
                click.echo(f"  `conveyor purge {key.name}{where}` removes them; your own rows stay")
    absent = sum(not answer.existed for answer in answers)
    if absent and not ignore_not_found:
        noun = "document does" if absent == 1 else "documents do"
        raise CommandFailed(f"{absent} {noun} not exist", ExitCode.NOT_FOUND)


async def _warn(client: RouterAdminClient, keys: Sequence[DocumentKey]) -> None:
    for key in keys:
        if key.kind == "Pipeline":
            await warn_about_slots(client, key.namespace, key.name)


async def _gone(client: RouterAdminClient, key: DocumentKey, deadline: float) -> bool:
    """Wait until the document is gone, and return False if the deadline passes first."""
    while True:
        try:
            found = await client.get(key.kind, key.name, namespace=key.namespace)
            if not found.document:  # A namespace without a quota has no document.
                return True
        except NotFoundError:
            return True
        if time.monotonic() >= deadline:
            return False
        await asyncio.sleep(GONE_INTERVAL_S)


def _outcome(answer: wire.DeleteResponse, gone: bool, dry_run: bool) -> str:
    if not answer.existed:
        return "does not exist"
    if dry_run:
        return "would be deleted"
    return "deleted" if gone else "is being deleted"


def _keys(
    kind: str | None, name: str | None, namespace: str, paths: Sequence[str]
) -> list[DocumentKey]:
    if paths:
        if kind or name:
            raise click.UsageError("give either KIND and NAME, or -f, not both")
        return [document.key for document in read_manifests(paths).documents]
    if not kind or not name:
        raise click.UsageError("give KIND and NAME, or -f")
    kind = _KINDS[kind]
    if kind == "Namespace":
        return [DocumentKey(kind, name, name)]
    return [DocumentKey(kind, *split_name(name, namespace))]


def _data(
    keys: Sequence[DocumentKey], words: Sequence[str], answers: Sequence[wire.DeleteResponse]
) -> dict[str, object]:
    return {
        "documents": [
            {**key._asdict(), "outcome": word, "effects": effect_data(answer.effects)}
            for key, word, answer in zip(keys, words, answers, strict=True)
        ]
    }
