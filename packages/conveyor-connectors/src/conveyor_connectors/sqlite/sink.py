"""The `sqlite` sink."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

from pydantic import Field

from conveyor_connectors.connector import ConnectorType
from conveyor_connectors.fields import Mark
from conveyor_connectors.shared.sql.sink import SqlSink
from conveyor_connectors.stage import Stage

if TYPE_CHECKING:
    from conveyor_connectors.shared.sql.dialect import Backend


class SqliteSink(SqlSink):
    """Writes rows to a table in a SQLite file.

    Each record takes effect exactly once, because its ID is committed with its row, in the table
    `conveyor_written`. The sink takes tables and JSON objects, and matches fields to columns by
    name, ignoring case. A value is never rounded or truncated, except to a floating-point column: a
    row that does not fit, has a NUL character or violates a constraint is a dead letter. A redriven
    upsert overwrites later changes of its key.

    Times are stored as ISO 8601 text, in UTC if they have a zone. New columns for decimals and
    nested values have the types `DECIMAL_TEXT` and `JSON_TEXT`, which keep every digit.
    """

    connector_type = ConnectorType("sqlite", "sink", requires=("pyarrow",), extra="sqlite")
    guarantee = "exactly once"
    example = """\
path: shop.sqlite
table: orders
mode: upsert
key: id"""

    path: Annotated[str, Field(min_length=1), Mark.PATH]
    """The database file. The sink creates it and its directory if needed."""

    def backend(self, stage: Stage) -> Backend:
        """See the base class."""
        from conveyor_connectors.sqlite.dialect import SqliteBackend  # noqa: PLC0415

        return SqliteBackend(self.path, stage.policy, writes=True)
