"""`conveyor tap`: show records as they flow through a pipeline."""

import asyncio
import sys
from collections.abc import Sequence
from contextlib import aclosing
from dataclasses import dataclass, field

import click

from conveyor_cli.arguments.durations import DurationParam
from conveyor_cli.arguments.stage_names import resolve_stage
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.output import SCHEMA_VERSION, dumped
from conveyor_cli.display.tapped_records import as_line
from conveyor_cli.errors import shown
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_grpc.wire import taps_pb2 as wire
from conveyor_operations.identity import sidecar_channel
from conveyor_operations.taps import as_data, open_tap, require_reached, stages_shown
from conveyor_raft.cli.lazy_group import examples
from conveyor_registry.model import DEFAULT_NAMESPACE


@click.command(
    epilog=examples(
        "conveyor tap flights                              all stages",
        "conveyor tap flights/enrich --limit 10            the input of one stage",
        "conveyor tap shop/clicks/enrich                   a stage in another namespace",
        "conveyor tap flights --filter 'key == \"UA\"'       only matching records",
        "conveyor tap flights --mask email -o json | jq    as JSON, with a field hidden",
    ),
)
@click.argument("place", metavar="[NAMESPACE/]PIPELINE[/STAGE]")
@click.option(
    "-n", "--namespace", default=DEFAULT_NAMESPACE, show_default=True, help="The namespace."
)
@click.option("--limit", type=click.IntRange(1), help="Stop after this many records.")
@click.option(
    "--for",
    "for_s",
    type=DurationParam(),
    default="10m",
    show_default=True,
    help="Stop after this duration.",
)
@click.option(
    "--filter",
    "predicate",
    default="",
    metavar="PREDICATE",
    help=(
        "Show only records that match this predicate on key, type, event_time or headers, "
        "written like an edge's `when`."
    ),
)
@click.option(
    "--mask",
    "fields",
    multiple=True,
    metavar="FIELD",
    help="Hide the value of this field. Record keys are never hidden. Repeatable.",
)
@connected_command
def tap(
    context: CommandContext,
    *,
    place: str,
    namespace: str,
    limit: int | None,
    for_s: float,
    predicate: str,
    fields: Sequence[str],
) -> None:
    """Show records as transforms and sinks receive them.

    Tapping does not slow the pipeline down. A fast stage is sampled, and the command reports the
    sampled share when it ends. For a source, you see the input of its direct downstream stages. The
    command connects to the sidecars directly, so their addresses must be reachable from this
    machine.

    A table is shown as its first 500 rows if pyarrow is installed, and otherwise by its size.
    """
    look = _TapPrinter(context, limit, fields)

    async def work(client: RouterAdminClient) -> None:
        pipeline, stage = await resolve_stage(client, place, namespace)
        own, _, name = pipeline.partition("/")
        stages = await stages_shown(client, own, name, stage)
        request = wire.TapRequest(pipeline=pipeline, stages=stages, filter=predicate)
        tapped = await open_tap(client, request, sidecar_channel, look.note_trouble)
        try:
            async with (
                asyncio.timeout(for_s),
                aclosing(tapped) as following,
            ):
                async for some in following:
                    if look.show(some):
                        return
        except TimeoutError:
            pass

    try:
        context.run(work)
    finally:
        if look.passed > look.shown:
            looked_at = f"{look.looked_at} of {look.passed} records were sampled"
            click.echo(f"{looked_at}, {look.shown} shown", err=True)
    if look.shown != limit:
        require_reached(look.unreachable)


@dataclass
class _TapPrinter:
    """Prints tapped records and counts them."""

    context: CommandContext
    limit: int | None
    fields: Sequence[str]
    shown: int = 0
    passed: int = 0
    looked_at: int = 0
    unreachable: set[str] = field(default_factory=set)

    def note_trouble(self, endpoint: str, error: ControlError) -> None:
        """Report a sidecar that cannot be tapped."""
        self.unreachable.add(endpoint)
        click.echo(f"{endpoint}: {shown(error.message)}", err=True)

    def show(self, some: wire.TappedRecords) -> bool:
        """Print a batch of records, and return whether the limit is reached."""
        self.passed += some.passed
        self.looked_at += some.looked_at
        for tapped in some.records:
            if self.shown == self.limit:
                break
            self._print(tapped)
        sys.stdout.flush()
        return self.shown == self.limit

    def _print(self, tapped: wire.TappedRecord) -> None:
        data = as_data(tapped, self.fields)
        if self.context.output == "table":
            click.echo(as_line(data))
        else:
            marked = {"schema_version": SCHEMA_VERSION, "kind": "Record", **data}
            click.echo(dumped(marked, self.context.output, compact=True))
        self.shown += 1
