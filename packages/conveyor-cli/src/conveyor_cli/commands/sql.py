"""`conveyor sql`: try a query on sample files."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any

import click

from conveyor_cli.display.output import print_data
from conveyor_cli.display.query_views import query_lines
from conveyor_cli.errors import CommandFailed, ExitCode
from conveyor_operations.pipelines.queries import can_plan
from conveyor_raft.cli.lazy_group import examples
from conveyor_sql.macros import MACROS

_TABLE_ROWS = 40
_DEAD_LETTERS = 7
"""The exit code, as in `conveyor run`."""


@click.command(
    epilog=examples(
        "conveyor sql 'SELECT shop, sum(cents) FROM input GROUP BY ALL' sales.jsonl",
        "conveyor sql 'FROM input WHERE cents > 500' sales.csv --type cents=integer",
        "conveyor sql 'FROM input JOIN shops USING (shop)' sales.jsonl --table shops=shops.csv",
        "conveyor sql - sales=sales.jsonl payments=payments.parquet < unpaid.sql",
    )
)
@click.argument("query", required=False)
@click.argument("files", nargs=-1, metavar="[[NAME=]FILE]...")
@click.option(
    "--table", "tables", multiple=True, metavar="NAME=FILE", help="A reference table. Repeatable."
)
@click.option(
    "--type",
    "types",
    multiple=True,
    metavar="[NAME.]COLUMN=TYPE",
    help="A column's type: integer, float, decimal(10,2), boolean, text, date or time. Repeatable.",
)
@click.option(
    "--event-time",
    "times",
    multiple=True,
    metavar="[NAME.]COLUMN",
    help="An input's event time. Repeatable. [default: the column of the query's window or join]",
)
@click.option(
    "--config",
    "configs",
    multiple=True,
    metavar="[NAME=]YAML",
    help="Parsing settings of the `files` source, such as '{headerLine: 3}'. Repeatable.",
)
@click.option("--time-zone", default="UTC", show_default=True, help="The query's time zone.")
@click.option(
    "--limit",
    type=click.IntRange(min=0),
    metavar="ROWS",
    help=f"How many rows to print. [default: {_TABLE_ROWS} in a table, otherwise all]",
)
@click.option("--macros", is_flag=True, help="Print the window macros for plain DuckDB, and exit.")
@click.option(
    "-o",
    "--output",
    type=click.Choice(["table", "json", "yaml"]),
    help="Output format. [default: table]",
)
@click.pass_context
def sql(
    ctx: click.Context,
    /,
    *,
    query: str | None,
    files: Sequence[str],
    time_zone: str,
    limit: int | None,
    macros: bool,
    output: str | None,
    **settings: Any,
) -> None:
    """Try a query on sample files, and show how it would run on a stream.

    QUERY is a DuckDB SELECT statement, or - to read it from standard input. It reads FILE as
    `input`, and NAME=FILE as the upstream stage NAME. A FILE is CSV, JSON lines, Parquet or Excel,
    or a directory or pattern of such files.

    Columns have the types that the `files` source gives them, so CSV and Excel columns are text
    unless you declare them. Bad rows and failed windows are listed as dead letters. No row is late,
    but a warning says which `lateness` the sample needs. Exits with 1 if the query fails or cannot
    run on a stream, and with 7 if there are dead letters.
    """
    if macros:
        click.echo(MACROS, nl=False)
        return
    if query is None or not files:
        raise click.UsageError("give a query and a file, as in: conveyor sql 'FROM input' a.csv")
    if not can_plan():
        hint = "install conveyor-cli with its `sql` extra"
        raise CommandFailed("conveyor sql needs DuckDB and pyarrow", ExitCode.USAGE, hint)
    from conveyor_cli.connectors.query_trials import Trial  # noqa: PLC0415 - needs the extra
    from conveyor_cli.connectors.samples import Samples  # noqa: PLC0415

    text = sys.stdin.read().removeprefix("\ufeff") if query == "-" else query
    trial = Trial(text, Samples(files, **settings), time_zone)
    form = output or getattr(ctx.obj, "output", None) or "table"
    if form == "table":
        trial.print_table(_TABLE_ROWS if limit is None else limit)
        if trial.description:
            click.echo("\n".join(["on a stream:", *query_lines(trial.description)]), err=True)
    else:
        print_data(trial.data(limit), "json" if form == "json" else "yaml")
    trial.print_problems()
    if trial.rejection:
        raise CommandFailed(f"the query cannot run on a stream: {trial.rejection}")
    if trial.dead_letters:
        ctx.exit(_DEAD_LETTERS)
