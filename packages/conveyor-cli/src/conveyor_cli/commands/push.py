"""``conveyor push``: lines of a file or a pipe into a source."""

import asyncio
import sys
import time
from collections import Counter
from typing import IO

import click

from conveyor_cli.arguments.qualified_names import split_name
from conveyor_cli.display.output import print_data
from conveyor_cli.errors import CommandFailed, ExitCode, shown
from conveyor_cli.options import OutputFormat, Shared
from conveyor_cli.push.csv_flags import csv_flags
from conveyor_cli.push.pushed_lines import NoRecordError, read, record_of
from conveyor_raft.cli.lazy_group import examples
from conveyor_sdk import PushClient, PushError, PushOutcome, Record, Reject, SdkError
from conveyor_sdk.readers.csv.reader import CsvOptions

UNDER_WAY_MAX = 2_000
SAID_MAX = 5
"""Rejected lines that are named, and as many dead-lettered ones."""


@click.command(
    epilog=examples(
        "conveyor push orders orders.jsonl",
        "conveyor push orders orders.csv --csv --key id",
        "tail -f app.log | conveyor push log-lines",
    ),
)
@click.argument("source", metavar="[NAMESPACE/]SOURCE")
@click.argument("file", type=click.File("rb"), default="-")
@click.option("--csv", "as_csv", is_flag=True, help="Each row is a record, by the header's names.")
@csv_flags
@click.option("--key", default="", metavar="FIELD", help="The field or column with the key.")
@click.option("--time", "moment", default="", metavar="FIELD", help="That with the event time.")
@click.option("--pipeline", default="", help="Only to this one, of those that read the source.")
@click.option(
    "--require-written",
    is_flag=True,
    help="Exit with 1 if a record is dead-lettered, and with 5 if an outcome is unknown.",
)
@click.option(
    "--sidecar", metavar="HOST:PORT", help="[env SIDECAR_ENDPOINT; default the one beside you]"
)
@click.option(
    "-o", "--output", type=click.Choice(["table", "json", "yaml"]), help="Form of the output."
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
    """Send each line of a file, or of standard input, into a source.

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

    async def run() -> None:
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
            except asyncio.CancelledError:  # somebody has pressed Ctrl-C
                raise
            except BaseException:  # what was begun comes to its end all the same, and is counted
                await pushing.end()
                raise
            await pushing.end()

    try:
        asyncio.run(run())
    except (CommandFailed, NoRecordError, OSError, SdkError) as error:
        click.echo(pushing.summary(), err=True)
        if isinstance(error, CommandFailed):
            raise
        raise CommandFailed(str(error)) from None
    except KeyboardInterrupt:
        click.echo(f"interrupted after {pushing.ended} records had ended", err=True)
        raise click.exceptions.Exit(int(ExitCode.INTERRUPTED)) from None
    if shared.output in (None, "table"):
        click.echo(pushing.summary())
    else:
        data = {"kind": "PushResult", "source": source, "ended": pushing.ended}
        counts = {one.name.lower(): pushing.outcomes[one] for one in PushOutcome}
        print_data({**data, "refused": pushing.refused, **counts}, shared.output)
    _check_outcomes(pushing, pipeline, require_written=require_written)


def _check_outcomes(pushing: "_Pushing", pipeline: str, *, require_written: bool) -> None:
    """Point to dead letters, and fail if lines were rejected or had to be written."""
    dead, unknown = (pushing.outcomes[o] for o in (PushOutcome.DEAD_LETTERED, PushOutcome.UNKNOWN))
    if dead:
        name = pipeline or "PIPELINE"
        click.echo(f"`conveyor dlq ls {name}` shows the dead letters and their reasons", err=True)
    if pushing.refused:
        raise CommandFailed(f"{pushing.refused} lines did not become records", ExitCode.REFUSED)
    if require_written and dead:
        raise CommandFailed(f"{dead} records were dead-lettered", ExitCode.REFUSED)
    if require_written and unknown:
        hint = "upgrade all sidecars to 0.3.0, and check whether an edge has `slow: drop`"
        raise CommandFailed(f"the outcome of {unknown} records is unknown", ExitCode.UNKNOWN, hint)


class _Pushing:
    """What became of the lines."""

    def __init__(self) -> None:
        self.refused = 0
        self.outcomes: Counter[PushOutcome] = Counter()
        self._room = asyncio.Semaphore(UNDER_WAY_MAX)
        self._under_way: set[asyncio.Task[None]] = set()
        self._failed: BaseException | None = None
        self._told_s = time.monotonic()

    @property
    def ended(self) -> int:
        """Records that are acknowledged."""
        return self.outcomes.total()

    def summary(self) -> str:
        """The number of acknowledged records and, unless all were written, their outcomes."""
        text = f"{self.ended} records have ended"
        written, dead, unknown = (self.outcomes[one] for one in PushOutcome)
        if dead or unknown:
            text += f"\n{written} written or filtered, {dead} dead-lettered"
        return f"{text}, {unknown} with unknown outcome" if unknown else text

    def refuse(self, number: int, error: Exception) -> None:
        """Name a line that is no record, unless there were many."""
        self.refused += 1
        if self.refused <= SAID_MAX:
            click.echo(f"line {number}: {shown(str(error))}", err=True)

    async def begin(self, client: PushClient, number: int, record: Record[object]) -> None:
        """Push a record as soon as there is room."""
        await self._room.acquire()
        if self._failed is not None:
            raise self._failed
        task = asyncio.create_task(self._push(client, number, record))
        self._under_way.add(task)
        task.add_done_callback(self._under_way.discard)
        self._tell()

    async def end(self) -> None:
        """Wait for all that was begun."""
        while self._under_way:
            await asyncio.wait(self._under_way, timeout=1.0)
            self._tell()
        if self._failed is not None:
            raise self._failed

    async def _push(self, client: PushClient, number: int, record: Record[object]) -> None:
        try:
            outcome = await client.push(record)
            self.outcomes[outcome] += 1
            if outcome is PushOutcome.DEAD_LETTERED and self.outcomes[outcome] <= SAID_MAX:
                click.echo(f"line {number}: dead-lettered", err=True)
        except Reject as error:
            self.refuse(number, error)
        except PushError as error:
            self._failed = self._failed or CommandFailed(
                f"line {number}: {error}",
                ExitCode.UNKNOWN if error.sent else ExitCode.UNAVAILABLE,
                "is a sidecar there, and does a pipeline read this source?",
            )
        finally:
            self._room.release()

    def _tell(self) -> None:
        """Say once a second how far it is, to somebody who sits there."""
        if sys.stderr.isatty() and time.monotonic() - self._told_s >= 1:
            self._told_s = time.monotonic()
            click.echo(f"\r{self.ended} records have ended", err=True, nl=False)
