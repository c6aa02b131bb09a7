"""`conveyor scan`: query data from the whole cluster as tables."""

from __future__ import annotations

from collections.abc import Mapping
from textwrap import fill, indent

import click
import pyarrow as pa

from conveyor_cli.context import CommandContext
from conveyor_cli.errors import CommandFailed, ExitCode, shown
from conveyor_cli.options import Shared, connection_options
from conveyor_cli.scan.arrow_output import FORMS, is_binary_for_people, print_arrow
from conveyor_cli.scan.tables import SCAN_TABLES, ScanTable, Wanted
from conveyor_control.core.scan_filter import FilterError
from conveyor_control.errors import ScanError
from conveyor_control.scan.merged_scan import merge_scans
from conveyor_grpc.clients import RouterAdminClient
from conveyor_raft.cli.lazy_group import examples

BYTES_MAX = 1024 * 1024 * 1024
"""A scan finishes before anything is printed, so its result must fit in memory."""


def _tables_help() -> str:
    """Return the tables with their columns, for the end of the command's help."""
    lines = ["\b", "Tables and their columns:"]
    for name, table in SCAN_TABLES.items():
        names = ", ".join(table.schema.names)
        lines += [f"  {name}: {table.help}", indent(fill(names, 90), " " * 6)]
    return "\n".join([*lines, "", ""])


@click.command(
    epilog=_tables_help()
    + examples(
        "conveyor scan dead_letters --where \"stage = 'enrich' AND attempts > 3\"",
        "conveyor scan dead_letters --where \"reason LIKE '%price%'\" -o parquet > letters.parquet",
        "conveyor scan ledgers --where 'missing > 0 OR disagreements > 0'",
        "conveyor scan positions --where 'NOT finished' --columns stage,partition,position",
        "conveyor scan dead_letters --sql 'SELECT stage, count(*) FROM dead_letters GROUP BY 1'",
    ),
)
@click.argument("name", metavar="TABLE", type=click.Choice(sorted(SCAN_TABLES)))
@click.option(
    "--where",
    metavar="CONDITION",
    help=(
        "Select rows with = != < > <= >= AND OR NOT IN LIKE BETWEEN and IS NULL. Put strings and "
        "times in single quotes: at > '2026-01-31T12:00Z'."
    ),
)
@click.option(
    "--columns",
    metavar="NAME,…",
    help="The columns to print, in order. [default: all, or the main ones for table output]",
)
@click.option(
    "--limit", type=click.IntRange(min=0), metavar="ROWS", help="The maximum number of rows."
)
@click.option(
    "--sql",
    metavar="QUERY",
    help=(
        "Run an SQL query on the rows that --where selects. Refer to them by the table's name. "
        "Needs the `sql` extra of conveyor-cli."
    ),
)
@click.option(
    "--partial",
    is_flag=True,
    help="Skip sidecars that do not respond, and name them. [default: fail without printing rows]",
)
@click.option("-o", "--output", type=click.Choice(FORMS), help="Output format. [default: table]")
@click.option(
    "--escape-formulas/--no-escape-formulas",
    default=True,
    help="In CSV, put an apostrophe before text that a spreadsheet would evaluate, such as =1+2."
    " [default: escape]",
)
@connection_options
@click.pass_context
def scan(
    ctx: click.Context,
    *,
    name: str,
    where: str | None,
    columns: str | None,
    limit: int | None,
    sql: str | None,
    partial: bool,
    output: str | None,
    escape_formulas: bool,
    endpoint: str | None,
    timeout: float | None,
) -> None:
    """Query the cluster's dead letters, ledgers, positions or watermarks as a table.

    The command reads from each sidecar directly, so the sidecars' addresses must be reachable from
    this machine. It either returns a complete result or fails and names the sidecars that did not
    respond.
    """
    context = CommandContext.of(ctx, Shared(endpoint, None, timeout))
    form = output or context.output
    if form not in FORMS:
        raise click.UsageError(
            f"scan does not support the output format {form}; use one of: {', '.join(FORMS)}"
        )
    if is_binary_for_people(form):
        raise click.UsageError("cannot write Parquet to a terminal: add `> FILE`")
    if sql is not None and columns is not None:
        raise click.UsageError(
            "--columns cannot be combined with --sql; select the columns in the query"
        )
    table = SCAN_TABLES[name]
    chosen = None if columns in {None, "*"} else [one.strip() for one in str(columns).split(",")]
    if form == "table" and columns is None and sql is None:
        chosen = list(table.brief)
    wanted = Wanted(chosen, where, limit if sql is None else None)
    try:
        wanted.of(table.schema)
    except FilterError as error:
        raise click.UsageError(str(error)) from None
    rows, missing = _read(context, table, wanted, partial=partial)
    if sql is not None:
        rows = _asked(name, rows, sql).slice(0, limit)
    print_arrow(rows, form, kind=name, missing=missing, escape_formulas=escape_formulas)
    for reason in missing.values():
        click.secho(f"the result is incomplete: {shown(reason)}", fg="yellow", err=True)


def _read(
    context: CommandContext, table: ScanTable, wanted: Wanted, *, partial: bool
) -> tuple[pa.Table, Mapping[str, str]]:
    """Return the selected rows, and the reason for each source that is missing."""

    async def work(client: RouterAdminClient) -> tuple[pa.Table, Mapping[str, str]]:
        sources = await table.sources(client, wanted, context.timeout_s)
        if not sources:
            nobody = "no sidecar is registered, so the rows that sidecars hold are unknown"
            if not partial:
                raise CommandFailed(nobody, ExitCode.UNAVAILABLE, "start the sidecars, and retry")
            return wanted.of(table.schema).schema.empty_table(), {"sidecars": nobody}
        merged = await merge_scans(lambda: sources, limit=wanted.limit, partial=partial)
        async with merged as scan:
            batches, size = [], 0
            async for batch in scan:
                batches.append(batch)
                size += batch.nbytes
                if size > BYTES_MAX:
                    raise CommandFailed(
                        f"the result exceeds {BYTES_MAX >> 30} GiB",
                        ExitCode.REFUSED,
                        "narrow it with --where, --columns or --limit",
                    )
            return pa.Table.from_batches(batches, scan.schema), scan.missing

    try:
        return context.run(work)
    except ScanError as error:
        move = "fix the problem and retry" + (
            "" if partial else ", or give --partial to accept an incomplete result"
        )
        raise CommandFailed(shown(str(error)), ExitCode.UNAVAILABLE, move) from error


def _asked(name: str, rows: pa.Table, query: str) -> pa.Table:
    """Run an SQL query on the rows, with no access to files or the network."""
    try:
        import duckdb  # noqa: PLC0415 - an optional dependency
    except ImportError:
        raise click.UsageError(
            "--sql needs duckdb: install conveyor-cli with its `sql` extra, or run `pip install "
            "duckdb`"
        ) from None
    with duckdb.connect(config={"enable_external_access": "false"}) as database:
        database.register(name, rows)
        try:
            answer = database.sql(query)
        except duckdb.CatalogException as error:
            raise click.UsageError(f"--sql can query only the table {name}: {error}") from None
        except duckdb.Error as error:
            raise click.UsageError(f"--sql: {error}") from None
        if answer is None:
            raise click.UsageError("--sql needs a query that returns rows, such as SELECT")
        return answer.to_arrow_table()
