"""`conveyor logs`: show the recent log lines of a pipeline's stages."""

import asyncio
import sys

import click

from conveyor_cli.arguments.stage_names import resolve_stage
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.output import SCHEMA_VERSION, dumped
from conveyor_cli.errors import shown
from conveyor_grpc.clients import RouterAdminClient
from conveyor_operations.errors import UnavailableError
from conveyor_operations.identity import sidecar_channel
from conveyor_operations.logs import TAIL, RecentLogs, read_logs
from conveyor_raft.cli.lazy_group import examples
from conveyor_registry.model import DEFAULT_NAMESPACE

POLL_INTERVAL_S = 1.0


@click.command(
    epilog=examples(
        "conveyor logs flights                       all stages",
        "conveyor logs flights/enrich --follow       one stage, until Ctrl-C",
        "conveyor logs flights -o json | jq .text    one JSON object for each line",
    ),
)
@click.argument("place", metavar="[NAMESPACE/]PIPELINE[/STAGE]")
@click.option(
    "-n", "--namespace", default=DEFAULT_NAMESPACE, show_default=True, help="The namespace."
)
@click.option(
    "--tail",
    type=click.IntRange(1, 100_000),
    default=TAIL,
    show_default=True,
    help="Show this many of the newest lines.",
)
@click.option("-f", "--follow", is_flag=True, help="Keep showing new lines.")
@connected_command
def logs(context: CommandContext, *, place: str, namespace: str, tail: int, follow: bool) -> None:
    """Show the recent log lines of a pipeline or of one stage.

    These are the lines that its services write through Python's logging module, the failures of
    their calls, and what the sidecars log about them. Each sidecar keeps up to 1,000 lines for a
    stage, in memory. The command connects to the sidecars directly, so their addresses must be
    reachable from this machine.
    """

    async def work(client: RouterAdminClient) -> RecentLogs:
        pipeline, stage = await resolve_stage(client, place, namespace)
        found = await read_logs(client, pipeline, stage, sidecar_channel, tail=tail)
        _print(context, found, RecentLogs())
        while follow:
            await asyncio.sleep(POLL_INTERVAL_S)
            previous = found
            found = await read_logs(
                client, pipeline, stage, sidecar_channel, tail=0, after=previous.positions
            )
            _print(context, found, previous)
        return found

    found = context.run(work)
    if found.unavailable:
        raise UnavailableError(
            f"the lines of {', '.join(found.unavailable)} are missing",
            "check that the sidecars are running and reachable from here: `conveyor get sidecars`",
        )
    if not found.lines:
        click.echo(f"{place} has no log lines; the output of print() is not collected", err=True)


def _print(context: CommandContext, found: RecentLogs, previous: RecentLogs) -> None:
    """Print the lines, and the sidecars that have become unavailable."""
    for line in found.lines:
        if context.output == "table":
            head = f"{line['at'][:23]}Z {line['level']:<7} {line['stage']}@{line['sidecar']}"
            click.echo("\n    ".join(map(shown, f"{head}  {line['text']}".splitlines())))
        else:
            marked = {"schema_version": SCHEMA_VERSION, "kind": "LogLine", **line}
            click.echo(dumped(marked, context.output, compact=True))
    sys.stdout.flush()
    for sidecar, error in found.unavailable.items():
        if sidecar not in previous.unavailable:
            click.echo(shown(f"sidecar {sidecar}: {error}"), err=True)
