"""`conveyor audit`: check on each edge that every record sent was received."""

import time
from collections.abc import Sequence
from dataclasses import replace

import click

from conveyor_cli.arguments.durations import DurationParam
from conveyor_cli.arguments.qualified_names import qualified_pipeline
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.lines import Group, Printable, Text
from conveyor_cli.display.output import print_data, print_lines, table
from conveyor_cli.errors import ExitCode, shown
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.overview.data import VERDICTS, span_data
from conveyor_operations.overview.figures import Data, age_of, count, iso_of
from conveyor_raft.cli.lazy_group import examples


@click.command(
    epilog=examples(
        "conveyor audit flights",
        "conveyor audit flights --since 1h",
        "conveyor audit flights --json",
    ),
)
@click.argument("pipeline", metavar="[NAMESPACE/]PIPELINE")
@click.option("-n", "--namespace", default="", help="The pipeline's namespace. [default: default]")
@click.option(
    "--since",
    type=DurationParam(),
    metavar="DURATION",
    help="How far back to report, such as 30m or 1h. [default: all history that the leader keeps]",
)
@click.option("--json", "as_json", is_flag=True, help="Same as -o json.")
@connected_command
@qualified_pipeline
def audit(
    context: CommandContext, *, pipeline: str, namespace: str, since: float | None, as_json: bool
) -> None:
    """Check that every record sent on a pipeline's edges was received.

    Both ends of each edge keep a ledger of the records that pass, and compare the ledgers
    continuously. A period is balanced if the ledgers agree, and unbalanced if they do not, in which
    case the records are redelivered. It is unverified if they could not be compared; the output
    says why.

    Exits with 0 if every period is balanced, with 1 if any is unbalanced, and with 5 otherwise.
    """

    async def fetch(client: RouterAdminClient) -> wire.AuditResponse:
        return await client.audit(pipeline, namespace=namespace, since_s=since)

    if as_json:
        context = replace(context, output="json")
    answer = context.run(fetch)
    if context.output == "table":
        print_lines(rendered(answer, time.time()))
    else:
        print_data(structured(answer), context.output)
    code = exit_code(answer.spans)
    if code:
        raise click.exceptions.Exit(int(code))


def exit_code(spans: Sequence[wire.AuditSpan]) -> ExitCode:
    """Return the exit code for the verdicts of all periods."""
    verdicts = {span.verdict for span in spans}
    if wire.AUDIT_VERDICT_UNBALANCED in verdicts:
        return ExitCode.REFUSED
    return ExitCode.DONE if verdicts <= {wire.AUDIT_VERDICT_BALANCED} else ExitCode.UNKNOWN


def rendered(answer: wire.AuditResponse, now: float) -> Printable:
    """Render the audit history as a table."""
    head = Text(f"pipeline {answer.pipeline}  ", style="bold")
    head.append(f"since {age_of(answer.begin, now)} ago", style="")
    if not answer.spans:
        return Group(head, Text("the pipeline is not running and sent no records in this period"))
    rows = [
        (
            span.edge,
            VERDICTS.get(span.verdict, "unknown"),
            age_of(span.begin, now),
            age_of(span.end, now),
            count(span.sent),
            count(span.confirmed),
            count(span.missing),
            count(span.surplus),
            shown(span.reason),
        )
        for span in answer.spans
    ]
    return Group(head, table(_COLUMNS, rows))


_COLUMNS = (
    "EDGE",
    "VERDICT",
    "FROM",
    "TO",
    "SENT",
    "CONFIRMED",
    "MISSING",
    "SURPLUS",
    "REASON",
)


def structured(answer: wire.AuditResponse) -> Data:
    """Return the audit history for JSON and YAML output."""
    return {
        "kind": "Audit",
        "pipeline": answer.pipeline,
        "begin": iso_of(answer.begin),
        "end": iso_of(answer.end),
        "balanced": exit_code(answer.spans) is ExitCode.DONE,
        "spans": [span_data(span) for span in answer.spans],
    }
