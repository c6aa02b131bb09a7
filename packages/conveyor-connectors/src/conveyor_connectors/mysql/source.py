"""The `mysql` source."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

from conveyor_connectors.connector import ConnectorType
from conveyor_connectors.fields import Mark, Secret
from conveyor_connectors.mysql.settings import MysqlUrl, mysql_address
from conveyor_connectors.shared.sql.source import SqlSource
from conveyor_connectors.stage import Stage

if TYPE_CHECKING:
    from conveyor_connectors.shared.sql.dialect import Backend


class MysqlSource(SqlSource):
    """Reads a table of MySQL or MariaDB, once or by polling for changed rows.

    Each row is a JSON record whose key is the primary key, as a JSON array if it has several
    columns. The header `conveyor-columns` names the column types, so a SQL sink creates the same
    ones. Decimals and times are strings, and binary values are base64.

    Delivery is at least once. The source never writes to the database, and does not see deleted
    rows. Transactions can commit out of cursor order, so set `settle` or `lookback` when polling.

    `TINYINT(1)` is a boolean. A row with a zero date, or a `TIME` that is not a time of day, is a
    dead letter. The cursor and the primary key cannot be an `ENUM` or a `FLOAT`.
    """

    connector_type = ConnectorType(
        "mysql", "source", requires=("pyarrow", "pymysql"), extra="mysql"
    )
    guarantee = "at least once; does not see deletes"
    example = """\
url: mysql://app@db/shop
password: ${env:DB_PASSWORD}
table: orders
cursor: updated_at
interval: 10s
settle: 5s"""

    url: Annotated[MysqlUrl, Mark.ADDRESS, Mark.ORIGIN]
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
