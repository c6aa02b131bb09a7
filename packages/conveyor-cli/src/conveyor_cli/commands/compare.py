"""`conveyor compare`: show where a shadow's outputs differ from its stage's."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from os.path import commonprefix
from typing import Any

import click

from conveyor_cli.arguments.durations import DurationParam
from conveyor_cli.arguments.stage_names import resolve_stage
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.output import print_data, print_lines, table
from conveyor_cli.errors import ExitCode, shown
from conveyor_grpc.clients import RouterAdminClient
from conveyor_operations.identity import sidecar_channel
from conveyor_operations.shadows.comparing import compare_shadow
from conveyor_operations.shadows.differences import Differ
from conveyor_operations.shadows.report import NOT_COMPARED, ComparisonReport
from conveyor_raft.cli.lazy_group import examples
from conveyor_registry.model import DEFAULT_NAMESPACE

_EXIT_CODES = {"different": ExitCode.WOULD_CHANGE, "inconclusive": ExitCode.UNAVAILABLE}
_LINES_MAX = 20
_VALUE_WIDTH = 48


@click.command(
    epilog=examples(
        "conveyor compare orders/price                    all results so far",
        "conveyor compare orders --for 5m                 only the next five minutes",
        "conveyor compare orders --ignore processed_at    allow a field to differ",
        "conveyor compare orders --min-coverage 95 -o json",
    ),
)
@click.argument("place", metavar="[NAMESPACE/]PIPELINE[/STAGE]")
@click.option(
    "-n", "--namespace", default=DEFAULT_NAMESPACE, show_default=True, help="The namespace."
)
@click.option(
    "--for",
    "for_s",
    type=DurationParam(),
    help="Watch for this duration, and disregard earlier results.",
)
@click.option(
    "--ignore",
    multiple=True,
    metavar="FIELD",
    help="Allow this field to differ, such as items.price or @headers. Repeatable.",
)
@click.option(
    "--mask",
    multiple=True,
    metavar="FIELD",
    help="Hide the values of this field, and all error messages. Repeatable.",
)
@click.option(
    "--limit",
    type=click.IntRange(0),
    default=10,
    show_default=True,
    help="List this many differing records. All are counted.",
)
@click.option(
    "--min-coverage",
    type=click.FloatRange(0, 100),
    metavar="PERCENT",
    help=(
        "Require this percentage of the copies to be compared. By default, dropped copies are "
        "tolerated and failed calls are not."
    ),
)
@connected_command
def compare(
    context: CommandContext,
    *,
    place: str,
    namespace: str,
    for_s: float | None,
    ignore: Sequence[str],
    mask: Sequence[str],
    limit: int,
    min_coverage: float | None,
) -> None:
    """Show where a shadow's outputs differ from its stage's.

    Lists the differences by record ID and field, and counts the records that were not compared. The
    command connects to the sidecars directly, and needs pyarrow to compare tables.

    Exits with 0 if the compared records are equal, with 6 if any differ, and with 4 if the result
    is inconclusive.
    """

    async def work(client: RouterAdminClient) -> ComparisonReport:
        pipeline, stage = await resolve_stage(client, place, namespace)
        if for_s is not None:
            click.echo(f"Comparing for {for_s:g} s…", err=True)
        return await compare_shadow(
            client,
            pipeline,
            stage,
            sidecar_channel,
            differ=Differ(frozenset(ignore), frozenset(mask)),
            for_s=for_s,
            limit=limit,
            timeout_s=context.timeout_s,
        )

    report = context.run(work)
    verdict = report.verdict(None if min_coverage is None else min_coverage / 100)
    if context.output == "table":
        _show(report, verdict)
    else:
        head = {"kind": "Comparison", "verdict": verdict, "coverage": report.coverage}
        print_data({**head, "compared": report.compared, **asdict(report)}, context.output)
    if verdict in _EXIT_CODES:
        raise click.exceptions.Exit(int(_EXIT_CODES[verdict]))


def _show(report: ComparisonReport, verdict: str) -> None:
    versions = f"version {report.stable_version!r} and shadow {report.shadow_version!r}"
    missed = {reason: records for reason, records in report.not_compared.items() if records}
    lines = [
        f"{report.pipeline}/{report.stage}, {versions}: {verdict}",
        f"Compared:     {report.compared:,} ({report.equal:,} equal, "
        f"{report.different:,} different)",
        f"Not compared: {sum(missed.values()):,}",
        *(f"  {records:,}: {NOT_COMPARED.get(why, why)}" for why, records in missed.items()),
        *(f"Incomplete: {gap}" for gap in report.gaps),
        *(f"Problem: {problem}" for problem in report.problems),
    ]
    if not (report.compared or missed or report.gaps):
        lines.append("No records were seen; check `conveyor why`, or wait for some with --for.")
    for line in lines:
        click.echo(shown(line))
    if report.fields:
        click.echo()
        print_lines(table(("FIELD", "RECORDS"), Counter(report.fields).most_common(_LINES_MAX)))
    if len(report.fields) > _LINES_MAX:
        click.echo(f"… and {len(report.fields) - _LINES_MAX} more fields; use -o json")
    for record in report.records:
        kind = "Table" if record["table_rows"] else "Record"
        place = "{source}, partition {partition}, offset {offset}".format_map(record)
        click.echo(shown(f"\n{kind} {record['id']} ({place})"))
        print_lines(table(("FIELD", "STABLE", "SHADOW"), _rows(record["differences"][:_LINES_MAX])))
        if (more := record["differences_total"] - _LINES_MAX) > 0:
            click.echo(f"… and {more:,} more differences; use -o json")


def _rows(differences: list[dict[str, Any]]) -> Iterator[tuple[str, ...]]:
    """Yield the cells, with long values cut to the place where they begin to differ."""
    for one in differences:
        values = [one["stable"] or "", one["shadow"] or ""]
        same = len(commonprefix(values))  # noqa: RUF071 - these are not paths
        if same > _VALUE_WIDTH - 8:
            values = ["…" + value[same - 8 :] for value in values]
        name = f"{one['output']}: {one['field']}" if one["output"] else one["field"]
        yield name, *(text[:_VALUE_WIDTH] + "…" * (len(text) > _VALUE_WIDTH) for text in values)
