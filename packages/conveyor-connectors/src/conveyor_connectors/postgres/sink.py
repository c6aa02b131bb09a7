"""The `postgres` sink."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

from conveyor_connectors.connector import ConnectorType
from conveyor_connectors.fields import Mark, Secret
from conveyor_connectors.postgres.settings import PostgresUrl, postgres_address
from conveyor_connectors.shared.sql.sink import SqlSink
from conveyor_connectors.stage import Stage

if TYPE_CHECKING:
    from conveyor_connectors.shared.sql.dialect import Backend


class PostgresSink(SqlSink):
    """Writes rows to a PostgreSQL table with `COPY`.

    Each record takes effect exactly once, because its ID is committed with its row, in the table
    `conveyor_written`. The sink takes tables and JSON objects, and matches fields to columns by
    name, ignoring case. A value is never rounded or truncated, except to a floating-point column: a
    row that does not fit, has a NUL character or violates a constraint is a dead letter. A redriven
    upsert overwrites later changes of its key.

    Nested values are stored as `jsonb`, or as arrays in an existing array column, whose type may
    round the elements. A field's name of more than 63 bytes is shortened and ends in a digest.
    """

    connector_type = ConnectorType(
        "postgres", "sink", requires=("psycopg", "pyarrow"), extra="postgres"
    )
    guarantee = "exactly once"
    example = """\
url: postgresql://app@db/shop
password: ${env:DB_PASSWORD}
table: orders
mode: upsert
key: id"""
    lowers_names = True

    url: Annotated[PostgresUrl, Mark.ADDRESS]
    """The database, as `postgresql://USER@HOST:PORT/DATABASE`, without a password. Add `?sslmode=`
    with `disable`, `prefer` (the default), `require`, `verify-ca` or `verify-full`.
    """
    password: Secret | None = None
    """The user's password."""
    ca: Annotated[str | None, Mark.ADVANCED] = None
    """The certificate authority of the server in PEM format, as in `${file:db/ca.pem}`. It makes
    `verify-full` the default.
    """

    def backend(self, stage: Stage) -> Backend:
        """See the base class."""
        from conveyor_connectors.postgres.dialect import PostgresBackend  # noqa: PLC0415

        password = self.password.get_secret_value() if self.password else ""
        return PostgresBackend(postgres_address(self.url), password, self.ca, stage.policy)
