"""The `duckdb` source."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

from pydantic import Field

from conveyor_connectors.connector import ConnectorType
from conveyor_connectors.fields import Mark
from conveyor_connectors.shared.sql.settings import PageRows
from conveyor_connectors.shared.sql.source import SqlSource
from conveyor_connectors.stage import Stage

if TYPE_CHECKING:
    from conveyor_connectors.shared.sql.dialect import Backend


class DuckdbSource(SqlSource):
    """Reads a table in a DuckDB file, once or by polling for changed rows.

    Each row is a JSON record whose key is the primary key, as a JSON array if it has several
    columns. The header `conveyor-columns` names the column types, so a SQL sink creates the same
    ones. Decimals and times are strings, and binary values are base64.

    Delivery is at least once. The source never writes to the database, and does not see deleted
    rows. Transactions can commit out of cursor order, so set `settle` or `lookback` when polling.

    Lists, structs and maps are JSON. The file is open only during each query, and the source waits
    while another process has it open for writing.
    """

    connector_type = ConnectorType(
        "duckdb", "source", requires=("duckdb", "pyarrow"), extra="duckdb"
    )
    guarantee = "at least once; does not see deletes"
    example = """\
path: shop.duckdb
table: orders
cursor: updated_at
interval: 10s
settle: 5s"""

    path: Annotated[str, Field(min_length=1), Mark.PATH, Mark.ORIGIN]
    """The database file."""
    batch_size: Annotated[PageRows, Mark.ADVANCED] = 20_000
    """The number of rows per query. Each query scans the table."""

    def backend(self, stage: Stage) -> Backend:
        """See the base class."""
        from conveyor_connectors.duckdb.database import DuckdbBackend  # noqa: PLC0415

        return DuckdbBackend(self.path, stage.policy, writes=False)
