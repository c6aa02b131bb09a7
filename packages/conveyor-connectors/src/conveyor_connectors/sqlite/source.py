"""The `sqlite` source."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

from pydantic import Field

from conveyor_connectors.connector import ConnectorType
from conveyor_connectors.fields import Mark
from conveyor_connectors.shared.sql.source import SqlSource
from conveyor_connectors.stage import Stage

if TYPE_CHECKING:
    from conveyor_connectors.shared.sql.dialect import Backend


class SqliteSource(SqlSource):
    """Reads a table in a SQLite file, once or by polling for changed rows.

    Each row is a JSON record whose key is the primary key, as a JSON array if it has several
    columns. The header `conveyor-columns` names the column types, so a SQL sink creates the same
    ones. Decimals and times are strings, and binary values are base64.

    Delivery is at least once. The source never writes to the database, and does not see deleted
    rows. Transactions can commit out of cursor order, so set `settle` or `lookback` when polling.

    A value that does not have its column's declared type is emitted as it is stored. SQLite sorts
    times as text, so all values of the cursor must have the same format and time zone.
    """

    connector_type = ConnectorType("sqlite", "source", requires=("pyarrow",), extra="sqlite")
    guarantee = "at least once; does not see deletes"
    example = """\
path: shop.sqlite
table: orders
cursor: updated_at
interval: 10s
settle: 5s"""

    path: Annotated[str, Field(min_length=1), Mark.PATH, Mark.ORIGIN]
    """The database file."""

    def backend(self, stage: Stage) -> Backend:
        """See the base class."""
        from conveyor_connectors.sqlite.dialect import SqliteBackend  # noqa: PLC0415

        return SqliteBackend(self.path, stage.policy, writes=False)
