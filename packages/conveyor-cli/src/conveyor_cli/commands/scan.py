"""``conveyor scan``: what the whole running cluster holds, as tables."""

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
"""A scan is complete before anything is printed, so it has to fit into memory."""


def _tables_help() -> str:
    """Return the tables with their columns, for the end of the command's help."""
    lines = ["\b", "Tables, and their columns:"]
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
    help="Only rows for which it is true: = != < > <= >= AND OR NOT IN LIKE BETWEEN IS NULL."
    " Texts and times stand in single quotes: at > '2026-01-31T12:00Z'.",
)
@click.option(
    "--columns",
    metavar="NAME,…",
    help="These columns, in this order. [default: all; as a table the most important ones]",
)
@click.option("--limit", type=click.IntRange(min=0), metavar="ROWS", help="At most so many rows.")
@click.option(
    "--sql",
    metavar="QUERY",
    help="Ask the rows that --where leaves a question in SQL, by the table's name."
    " Needs `pip install 'conveyor-cli[sql]'`.",
)
@click.option(
    "--partial",
    is_flag=True,
    help="Go on without sidecars that do not answer, and name them."
    " [default: that is an error, and nothing is printed]",
)
@click.option(
    "-o", "--output", type=click.Choice(FORMS), help="Form of the output. [default table]"
)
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
    """Read dead letters, ledgers, positions or watermarks of the whole cluster as a table.

    The routers say which sidecars there are, and each of these is asked for what it has now, so
    their addresses must be reachable from here. The answer is whole, or an error that names who is
    missing.
    """
    context = CommandContext.of(ctx, Shared(endpoint, None, timeout))
    form = output or context.output
    if form not in FORMS:
        raise click.UsageError(f"scan has no output form {form}: {', '.join(FORMS)}")
    if is_binary_for_people(form):
        raise click.UsageError("parquet is not for terminals: add `> FILE`")
    if sql is not None and columns is not None:
        raise click.UsageError("--sql chooses its own columns; leave --columns away")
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
        click.secho(f"not all rows are here: {shown(reason)}", fg="yellow", err=True)


def _read(
    context: CommandContext, table: ScanTable, wanted: Wanted, *, partial: bool
) -> tuple[pa.Table, Mapping[str, str]]:
    """Read all that is wanted, and what is missing of it."""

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
                        f"these are more than {BYTES_MAX >> 30} GiB of rows",
                        ExitCode.REFUSED,
                        "choose with --where, --columns or --limit",
                    )
            return pa.Table.from_batches(batches, scan.schema), scan.missing

    try:
        return context.run(work)
    except ScanError as error:
        move = "mend it and scan again" + (
            "" if partial else ", or give --partial to go on without it"
        )
        raise CommandFailed(shown(str(error)), ExitCode.UNAVAILABLE, move) from error


def _asked(name: str, rows: pa.Table, query: str) -> pa.Table:
    """Return what a query in SQL says of the rows. It sees nothing else of this machine."""
    try:
        import duckdb  # noqa: PLC0415 - an extra
    except ImportError:
        raise click.UsageError("--sql needs duckdb: pip install 'conveyor-cli[sql]'") from None
    with duckdb.connect(config={"enable_external_access": "false"}) as database:
        database.register(name, rows)
        try:
            answer = database.sql(query)
        except duckdb.CatalogException as error:
            raise click.UsageError(f"--sql sees only {name}: {error}") from None
        except duckdb.Error as error:
            raise click.UsageError(f"--sql: {error}") from None
        if answer is None:
            raise click.UsageError("--sql: this is no question; begin with SELECT")
        return answer.to_arrow_table()
