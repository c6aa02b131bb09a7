"""`conveyor plan`: preview an apply."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

import click

from conveyor_cli.commands.apply import files_option
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.apply_outcomes import (
    change_lines,
    document_before,
    document_data,
    problem_lines,
)
from conveyor_cli.display.data_effects import allow_reset_option, effect_lines
from conveyor_cli.display.forecast_views import (
    FORECAST_S,
    forecast_data,
    forecast_lines,
    pipeline_lines,
)
from conveyor_cli.display.output import print_data
from conveyor_cli.display.query_views import queries_data, query_lines
from conveyor_cli.errors import CommandFailed, ExitCode, shown
from conveyor_cli.manifests import read_checked
from conveyor_config import Manifests
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.pipelines.applying import SECONDS_EACH, submit
from conveyor_operations.pipelines.rejections import ALL_STAGES, after_rejection
from conveyor_raft.cli.lazy_group import examples

_WORDS = {
    wire.APPLY_OUTCOME_CREATED: ("new", "+", "green"),
    wire.APPLY_OUTCOME_UPDATED: ("changed", "~", "yellow"),
    wire.APPLY_OUTCOME_UNCHANGED: ("unchanged", " ", None),
    wire.APPLY_OUTCOME_REFUSED: ("rejected", "!", "red"),
    wire.APPLY_OUTCOME_SKIPPED: ("valid, but skipped because others were rejected", " ", None),
}


@click.command(
    epilog=examples(
        "conveyor plan -f flights.yaml",
        "conveyor plan -f manifests/ -o json",
        "conveyor plan -f manifests/; [ $? = 6 ] && conveyor apply -f manifests/",
    ),
)
@files_option
@allow_reset_option
@connected_command
def plan(context: CommandContext, *, paths: Sequence[str], allow_reset: bool) -> None:
    """Preview what an apply would change, start, stop and move.

    For each document, the plan shows whether it is new and which keys change. For each pipeline, it
    shows which stages start, stop or keep running, what moves between sidecars, whether records are
    redelivered, and what the pipeline would wait for. Lines that begin with ! name state that would
    be lost and sources that would be read again. For each SQL stage, it shows what the query stores
    and when it emits.

    The routers run their planner on a copy of the cluster's current state, so running pipelines are
    not affected. Exits with 0 if an apply would change nothing, with 6 if it would change
    something, and with 1 if it would be rejected.
    """
    manifests = read_checked(paths)
    for warning in manifests.warnings:
        click.secho(shown(str(warning)), fg="yellow", err=True)

    async def work(client: RouterAdminClient) -> wire.ApplyResponse:
        allowed = ALL_STAGES if allow_reset else ()
        return await submit(
            client, manifests.documents, dry_run=True, forecast=True, allow_reset=allowed
        )

    response = context.with_extra_time(FORECAST_S + len(manifests) * SECONDS_EACH).run(work)
    for line in problem_lines(manifests, response):
        click.echo(line, err=True)
    outcomes = Counter(answer.outcome for answer in response.documents)
    refused = outcomes[wire.APPLY_OUTCOME_REFUSED]
    if not refused and not response.HasField("forecast"):
        click.secho(
            "the leader runs an older release, which cannot predict the effect on running "
            "pipelines",
            fg="yellow",
            err=True,
        )
    would_change = len(response.documents) > outcomes[wire.APPLY_OUTCOME_UNCHANGED]
    if context.output == "table":
        for line in _lines(manifests, response):
            click.echo(line)
    else:
        _print_data(context, manifests, response, would_change=would_change and not refused)
    if refused:
        noun = "document is" if refused == 1 else "documents are"
        raise CommandFailed(
            f"{refused} {noun} rejected: an apply would change nothing",
            ExitCode.REFUSED,
            after_rejection(response, allow_reset=allow_reset),
        )
    if would_change:
        raise click.exceptions.Exit(int(ExitCode.WOULD_CHANGE))


def _lines(manifests: Manifests, response: wire.ApplyResponse) -> Iterator[str]:
    """Yield each changed document with its pipeline's forecast, and then a summary line."""
    pipelines = {one.pipeline: one for one in response.forecast.pipelines}
    documents = manifests.documents
    for manifest, answer in zip(manifests, response.documents, strict=True):
        word, sign, colour = _WORDS.get(answer.outcome, ("unknown", "?", None))
        queries = queries_data(manifest.document, documents)
        if answer.outcome == wire.APPLY_OUTCOME_UNCHANGED and not queries:
            continue
        key = manifest.document.key
        yield click.style(f"{sign} {key} is {word}", fg=colour)
        if answer.outcome == wire.APPLY_OUTCOME_UPDATED:
            yield from change_lines(document_before(answer), manifest.document)
        for query in queries:
            yield f"  query of stage {query['stage']!r}"
            yield from (f"  {line}" for line in query_lines(query))
        yield from effect_lines(answer.effects)
        if answer.kind == "Pipeline" and (
            own := pipelines.pop(f"{key.namespace}/{key.name}", None)
        ):
            yield from pipeline_lines(own)
    others = wire.Forecast(
        pipelines=pipelines.values(), moves_left_out=response.forecast.moves_left_out
    )
    yield from forecast_lines(others)
    counts = Counter(_WORDS[answer.outcome][0] for answer in response.documents)
    yield f"{', '.join(f'{number} {word}' for word, number in counts.items())}"


def _print_data(
    context: CommandContext,
    manifests: Manifests,
    response: wire.ApplyResponse,
    *,
    would_change: bool,
) -> None:
    data = {
        "kind": "Plan",
        "would_change": would_change,
        "revision": response.revision,
        "documents": [
            document_data(manifest, document_before(answer), answer)
            | {"queries": queries_data(manifest.document, manifests.documents)}
            for manifest, answer in zip(manifests, response.documents, strict=True)
        ],
        "pipelines": forecast_data(response.forecast),
        "moves_left_out": response.forecast.moves_left_out,
    }
    print_data(data, context.output)
