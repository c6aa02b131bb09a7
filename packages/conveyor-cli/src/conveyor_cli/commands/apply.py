"""`conveyor apply` and `conveyor validate`: check manifests and send them to the cluster."""

from collections.abc import Sequence
from typing import Any

import click

from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.dev.project_router import load_project_env
from conveyor_cli.display.apply_outcomes import (
    document_before,
    document_data,
    outcome_lines,
    problem_lines,
)
from conveyor_cli.display.data_effects import allow_reset_option, can_ask
from conveyor_cli.display.output import print_data
from conveyor_cli.errors import CommandFailed, ExitCode, shown
from conveyor_cli.manifests import load_checked, read_checked
from conveyor_config import ConfigError, Manifests, ManifestsRefused
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.pipelines.applying import (
    SECONDS_EACH,
    invalid_manifests,
    require_documents,
    submit,
)
from conveyor_operations.pipelines.rejections import (
    ALL_STAGES,
    after_rejection,
    rejected,
    rejection_message,
    unconfirmed,
)
from conveyor_raft.cli.lazy_group import examples
from conveyor_registry.model import AnyDocument

files_option = click.option(
    "-f",
    "--filename",
    "paths",
    multiple=True,
    required=True,
    metavar="PATH",
    type=click.Path(allow_dash=True),
    help=(
        "A file, a directory (its .yaml, .yml and .json files), or - for standard input. "
        "Repeatable."
    ),
)


@click.command(
    epilog=examples(
        "conveyor apply -f flights.yaml",
        "conveyor apply -f manifests/ --dry-run",
        "cat flights.yaml | conveyor apply -f -",
    ),
)
@files_option
@click.option("--dry-run", is_flag=True, help="Report what would happen without changing anything.")
@allow_reset_option
@connected_command
def apply(
    context: CommandContext, *, paths: Sequence[str], dry_run: bool, allow_reset: bool
) -> None:
    """Create or update pipelines and other documents from manifests.

    An apply is atomic and idempotent: either all documents take effect or none does, and repeating
    it changes nothing. The output lists each changed key. A pipeline that refers to a service which
    is not registered yet is accepted, and waits for that service. `${NAME}` in a value is replaced
    from your environment; write `$$` for a literal dollar sign.

    A stage's state and positions are tied to its ID. A change that would lose them is rejected,
    unless the stage has `renamedFrom: OLD-ID`, or you confirm the reset at the prompt or with
    --allow-reset.
    """
    manifests = read_checked(paths)
    for warning in manifests.warnings:
        _warn(str(warning))

    def send(allowed: Sequence[str], *, dry_run: bool) -> wire.ApplyResponse:
        return context.with_extra_time(len(manifests) * SECONDS_EACH).run(
            lambda client: submit(client, manifests.documents, dry_run=dry_run, allow_reset=allowed)
        )

    response = send(ALL_STAGES if allow_reset else (), dry_run=dry_run)
    losses = unconfirmed(response)
    # Prompt only if the missing confirmation is the sole reason for the rejection.
    if losses and not dry_run and can_ask() and not rejected(send(losses, dry_run=True)):
        for line in problem_lines(manifests, response):
            click.echo(line, err=True)
        click.confirm("Confirm the reset and apply?", abort=True, err=True)
        response = send(losses, dry_run=False)
    before = [document_before(answer) for answer in response.documents]
    for line in problem_lines(manifests, response):
        click.echo(line, err=True)
    if context.output == "table":
        for line in outcome_lines(manifests, before, response, dry_run=dry_run):
            click.echo(line)
    else:
        print_data(_data(manifests, before, response, dry_run), context.output)
    if rejected(response):
        raise CommandFailed(
            rejection_message(response),
            ExitCode.REFUSED,
            after_rejection(response, allow_reset=allow_reset),
        )


@click.command(
    epilog=examples(
        "conveyor validate -f flights.yaml",
        "conveyor validate -f manifests/ -o json",
    ),
)
@files_option
@connected_command
def validate(context: CommandContext, *, paths: Sequence[str]) -> None:
    """Check manifests without contacting a cluster.

    Reports every problem with its file, line and key, including those in the config of an installed
    connector and in a SQL query. Values with secret references are left to the connector host. To
    also check that the services exist and have the required capabilities, use
    `conveyor apply --dry-run`.
    """
    form = context.output
    load_project_env()
    try:
        manifests = load_checked(paths)
    except ManifestsRefused as error:
        if form == "table":
            raise invalid_manifests(error) from None
        print_data({"kind": "ValidationResult", "valid": False, **_found(error.problems)}, form)
        raise click.exceptions.Exit(int(ExitCode.REFUSED)) from None
    except ConfigError as error:
        raise CommandFailed(str(error)) from None
    require_documents(manifests, paths)
    if form != "table":
        found = _found(manifests.warnings)
        print_data({"kind": "ValidationResult", "valid": True, **found}, form)
        return
    for warning in manifests.warnings:
        _warn(str(warning))
    for manifest in manifests:
        click.echo(f"{manifest.place_of()}: {manifest.document.key} is valid")


def _warn(text: str) -> None:
    click.secho(shown(text), fg="yellow", err=True)


def _data(
    manifests: Manifests,
    before: Sequence[AnyDocument | None],
    response: wire.ApplyResponse,
    dry_run: bool,
) -> dict[str, Any]:
    return {
        "kind": "ApplyResult",
        "dry_run": dry_run,
        "applied": response.applied,
        "revision": response.revision,
        "documents": [
            document_data(manifest, old, answer)
            for manifest, old, answer in zip(manifests, before, response.documents, strict=True)
        ],
    }


def _found(problems: Sequence[Any]) -> dict[str, Any]:
    return {
        "problems": [
            {
                "severity": found.problem.severity.value,
                "place": found.place,
                "path": found.problem.where,
                "message": found.problem.message,
                "nearest": found.problem.nearest,
            }
            for found in problems
        ]
    }
