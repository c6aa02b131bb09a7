"""The `mysql` sink."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

from conveyor_connectors.connector import ConnectorType
from conveyor_connectors.fields import Mark, Secret
from conveyor_connectors.mysql.settings import MysqlUrl, mysql_address
from conveyor_connectors.shared.sql.sink import SqlSink
from conveyor_connectors.stage import Stage

if TYPE_CHECKING:
    from conveyor_connectors.shared.sql.dialect import Backend


class MysqlSink(SqlSink):
    """Writes rows to an InnoDB table of MySQL or MariaDB.

    Each record takes effect exactly once, because its ID is committed with its row, in the table
    `conveyor_written`. The sink takes tables and JSON objects, and matches fields to columns by
    name, ignoring case. A value is never rounded or truncated, except to a floating-point column: a
    row that does not fit, has a NUL character or violates a constraint is a dead letter. A redriven
    upsert overwrites later changes of its key.

    A new column for times with a zone is a `DATETIME(6)` in UTC, and a new text key is
    case-sensitive. A field's name of more than 64 bytes is shortened and ends in a digest. If the
    table has a second unique index, `ignore` and `upsert` write row by row, which is slower but
    never overwrites a row with another key.
    """

    connector_type = ConnectorType("mysql", "sink", requires=("pyarrow", "pymysql"), extra="mysql")
    guarantee = "exactly once"
    example = """\
url: mysql://app@db/shop
password: ${env:DB_PASSWORD}
table: orders
mode: upsert
key: id"""

    url: Annotated[MysqlUrl, Mark.ADDRESS]
    """The database, as `mysql://USER@HOST:PORT/DATABASE`, without a password. Add `?sslmode=`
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
        from conveyor_connectors.mysql.database import MysqlBackend  # noqa: PLC0415

        password = self.password.get_secret_value() if self.password else ""
        return MysqlBackend(mysql_address(self.url), password, self.ca, stage.policy)
