"""The `mysql-cdc` source."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.mysql.cdc.settings import SourceSettings
from conveyor_connectors.stage import Stage

if TYPE_CHECKING:
    from conveyor_sdk import Source


class MysqlCdcSource(SourceSettings, Connector):
    """Captures inserts, updates and deletes from the binlog of MySQL or MariaDB.

    The source copies the tables and then follows the binlog by GTID. It emits change records, which
    a sink with `mode: changes` applies. Every downstream edge needs an `order`.

    The source never writes to the server. `conveyor connectors check` lists the settings and
    privileges that are missing, with the SQL that fixes them.
    """

    connector_type = ConnectorType(
        "mysql-cdc", "source", requires=("pyarrow", "pymysql"), extra="mysql"
    )
    guarantee = "at least once, in commit order"
    example = """\
url: mysql://conveyor@db/shop
password: ${env:DB_PASSWORD}
tables: [customers, orders]"""

    def build(self, stage: Stage) -> Source:
        """See the base class."""
        from conveyor_connectors.mysql.cdc.service import build_source  # noqa: PLC0415

        return build_source(self, stage)

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Check the server's settings, the user's privileges and the tables."""
        from conveyor_connectors.mysql.cdc.checks import check_source  # noqa: PLC0415

        return check_source(self.backend(stage), self)
