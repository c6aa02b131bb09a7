"""`conveyor push`: send the lines of a file or pipe to a source."""

import asyncio
import sys
import time
from collections import Counter
from typing import IO

import click

from conveyor_cli.arguments.qualified_names import split_name
from conveyor_cli.dev.project_router import project_sidecar
from conveyor_cli.display.output import print_data
from conveyor_cli.errors import CommandFailed, ExitCode, shown
from conveyor_cli.options import OutputFormat, Shared
from conveyor_cli.push.csv_flags import csv_flags
from conveyor_cli.push.pushed_lines import NoRecordError, read, record_of
from conveyor_operations.overview.figures import counted
from conveyor_raft.cli.lazy_group import examples
from conveyor_sdk import PushClient, PushError, PushOutcome, Record, Reject, SdkError
from conveyor_sdk.readers.csv.reader import CsvOptions

IN_FLIGHT_MAX = 2_000
REPORTED_MAX = 5
"""How many rejected lines are reported individually, and how many dead-lettered lines."""


@click.command(
    epilog=examples(
        "conveyor push orders orders.jsonl",
        "conveyor push orders orders.csv --csv --key id",
        "tail -f app.log | conveyor push log-lines",
    ),
)
@click.argument("source", metavar="[NAMESPACE/]SOURCE")
@click.argument("file", type=click.File("rb"), default="-")
@click.option(
    "--csv",
    "as_csv",
    is_flag=True,
    help="Read CSV: each row becomes a record, with field names from the header.",
)
@csv_flags
@click.option(
    "--key", default="", metavar="FIELD", help="The field or column that holds the record's key."
)
@click.option(
    "--time",
    "moment",
    default="",
    metavar="FIELD",
    help="The field or column that holds the event time.",
)
@click.option(
    "--pipeline",
    default="",
    help="Send only to this pipeline. [default: all pipelines that read the source]",
)
@click.option(
    "--require-written",
    is_flag=True,
    help="Exit with 1 if a record is dead-lettered, and with 5 if an outcome is unknown.",
)
@click.option(
    "--sidecar",
    metavar="HOST:PORT",
    help="The sidecar's address. [env: SIDECAR_ENDPOINT; default: the local sidecar]",
)
@click.option(
    "-o",
    "--output",
    type=click.Choice(["table", "json", "yaml"]),
    help="Output format. [default: table]",
)
@click.pass_context
def push(
    ctx: click.Context,
    *,
    source: str,
    file: IO[bytes],
    as_csv: bool,
    options: CsvOptions,
    key: str,
    moment: str,
    pipeline: str,
    require_written: bool,
    sidecar: str | None,
    output: OutputFormat | None,
) -> None:
    """Send each line of a file or standard input to a source as a record.

    Pushing to a source registers it. The command waits until every record is acknowledged, and
    reports how many were written (or filtered) and how many were dead-lettered.
    """
    shared = Shared(None, output, None).over(ctx.obj if isinstance(ctx.obj, Shared) else Shared())
    pushing = _Pushing()
    namespace, name = split_name(source, "")
    if namespace:
        own, pipeline = split_name(pipeline or "*", namespace)
        if own != namespace:
            raise click.UsageError(f"{source} and {own}/{pipeline} are in different namespaces")
        pipeline = f"{own}/{pipeline}"

    async def run(sidecar: str | None) -> None:
        client = PushClient(name, pipeline=pipeline, sidecar=sidecar)
        async with client:
            try:
                async for number, value in read(file, as_csv=as_csv, options=options):
                    try:
                        if isinstance(value, NoRecordError):
                            raise value
                        record = record_of(value, key=key, time=moment)
                    except NoRecordError as error:
                        pushing.refuse(number, error)
                        continue
                    await pushing.begin(client, number, record)
            except asyncio.CancelledError:  # On Ctrl-C, do not wait.
                raise
            except BaseException:  # Wait for in-flight records, so that the summary counts them.
                await pushing.end()
                raise
            await pushing.end()

    try:
        asyncio.run(run(sidecar or project_sidecar()))
    except (CommandFailed, NoRecordError, OSError, SdkError) as error:
        click.echo(pushing.summary(), err=True)
        if isinstance(error, CommandFailed):
            raise
        raise CommandFailed(str(error)) from None
    except KeyboardInterrupt:
        click.echo(f"interrupted; {counted(pushing.ended, 'record')} acknowledged", err=True)
        raise click.exceptions.Exit(int(ExitCode.INTERRUPTED)) from None
    if shared.output in (None, "table"):
        click.echo(pushing.summary())
    else:
        data = {"kind": "PushResult", "source": source, "ended": pushing.ended}
        counts = {one.name.lower(): pushing.outcomes[one] for one in PushOutcome}
        print_data({**data, "refused": pushing.refused, **counts}, shared.output)
    _check_outcomes(pushing, pipeline, require_written=require_written)


def _check_outcomes(pushing: "_Pushing", pipeline: str, *, require_written: bool) -> None:
    """Mention any dead letters, and fail on rejected lines or an unmet `--require-written`."""
    dead, unknown = (pushing.outcomes[o] for o in (PushOutcome.DEAD_LETTERED, PushOutcome.UNKNOWN))
    if dead:
        name = pipeline or "PIPELINE"
        click.echo(f"`conveyor dlq ls {name}` shows the dead letters and their reasons", err=True)
    if pushing.refused:
        raise CommandFailed(
            f"{counted(pushing.refused, 'line was', 'lines were')} rejected", ExitCode.REFUSED
        )
    if require_written and dead:
        raise CommandFailed(
            f"{counted(dead, 'record was', 'records were')} dead-lettered", ExitCode.REFUSED
        )
    if require_written and unknown:
        hint = "upgrade all sidecars to 0.3.0, and check whether an edge has `slow: drop`"
        raise CommandFailed(
            f"cannot tell whether {counted(unknown, 'pushed record was', 'pushed records were')} "
            "written; pushing again may write duplicates",
            ExitCode.UNKNOWN,
            hint,
        )


class _Pushing:
    """Tracks the records in flight and counts their outcomes."""

    def __init__(self) -> None:
        self.refused = 0
        self.outcomes: Counter[PushOutcome] = Counter()
        self._room = asyncio.Semaphore(IN_FLIGHT_MAX)
        self._in_flight: set[asyncio.Task[None]] = set()
        self._failed: BaseException | None = None
        self._told_s = time.monotonic()

    @property
    def ended(self) -> int:
        """The number of acknowledged records."""
        return self.outcomes.total()

    def summary(self) -> str:
        """Return the number of acknowledged records and, unless all were written, their
        outcomes.
        """
        text = f"{counted(self.ended, 'record')} acknowledged"
        written, dead, unknown = (self.outcomes[one] for one in PushOutcome)
        if dead or unknown:
            text += f"\n{written} written or filtered, {dead} dead-lettered"
        return f"{text}, {unknown} with unknown outcome" if unknown else text

    def refuse(self, number: int, error: Exception) -> None:
        """Count a rejected line, and report it if it is among the first few."""
        self.refused += 1
        if self.refused <= REPORTED_MAX:
            click.echo(f"line {number}: {shown(str(error))}", err=True)

    async def begin(self, client: PushClient, number: int, record: Record[object]) -> None:
        """Start pushing a record once the number in flight is below the limit."""
        await self._room.acquire()
        if self._failed is not None:
            raise self._failed
        task = asyncio.create_task(self._push(client, number, record))
        self._in_flight.add(task)
        task.add_done_callback(self._in_flight.discard)
        self._tell()

    async def end(self) -> None:
        """Wait for all records in flight."""
        while self._in_flight:
            await asyncio.wait(self._in_flight, timeout=1.0)
            self._tell()
        if self._failed is not None:
            raise self._failed

    async def _push(self, client: PushClient, number: int, record: Record[object]) -> None:
        try:
            outcome = await client.push(record)
            self.outcomes[outcome] += 1
            if outcome is PushOutcome.DEAD_LETTERED and self.outcomes[outcome] <= REPORTED_MAX:
                click.echo(f"line {number}: dead-lettered", err=True)
        except Reject as error:
            self.refuse(number, error)
        except PushError as error:
            self._failed = self._failed or CommandFailed(
                f"line {number}: {error}",
                ExitCode.UNKNOWN if error.sent else ExitCode.UNAVAILABLE,
                "check that a sidecar is running and that a pipeline reads this source",
            )
        finally:
            self._room.release()

    def _tell(self) -> None:
        """Show progress on a terminal, at most once a second."""
        if sys.stderr.isatty() and time.monotonic() - self._told_s >= 1:
            self._told_s = time.monotonic()
            click.echo(f"\r{counted(self.ended, 'record')} acknowledged", err=True, nl=False)
