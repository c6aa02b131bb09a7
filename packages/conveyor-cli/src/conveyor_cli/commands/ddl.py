"""``conveyor ddl``: the SQL that prepares a PostgreSQL database for services."""

import click

from conveyor_raft.cli.lazy_group import examples
from conveyor_sdk.databases import postgresql_ddl


@click.command(
    epilog=examples(
        "conveyor ddl --role app | psql -v ON_ERROR_STOP=1 shop",
        "conveyor ddl --role app --schema conveyor > conveyor.sql",
    ),
)
@click.option("--role", help="Grant this existing role the least privileges that services need.")
@click.option(
    "--schema",
    default="public",
    show_default=True,
    help="The existing schema for the tables. It must be in the role's search_path.",
)
def ddl(role: str | None, schema: str) -> None:
    """Print the SQL that creates Conveyor's tables in PostgreSQL.

    Run it as an administrator if the role of your services may not create tables. It creates only
    what is missing, so you can run it again. The command itself connects to nothing.
    """
    try:
        click.echo(postgresql_ddl(role=role, schema=schema), nl=False)
    except ValueError as error:
        raise click.UsageError(str(error)) from error
