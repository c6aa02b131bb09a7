"""The `duckdb` sink."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

from pydantic import Field

from conveyor_connectors.connector import ConnectorType
from conveyor_connectors.fields import Mark
from conveyor_connectors.shared.sql.sink import SqlSink
from conveyor_connectors.stage import Stage

if TYPE_CHECKING:
    from conveyor_connectors.shared.sql.dialect import Backend


class DuckdbSink(SqlSink):
    """Writes rows to a table in a DuckDB file.

    Each record takes effect exactly once, because its ID is committed with its row, in the table
    `conveyor_written`. The sink takes tables and JSON objects, and matches fields to columns by
    name, ignoring case. A value is never rounded or truncated, except to a floating-point column: a
    row that does not fit, has a NUL character or violates a constraint is a dead letter. A redriven
    upsert overwrites later changes of its key.

    Numbers inside a list, struct or map column are converted by DuckDB, which may round them.

    DuckDB lets only one process open a file for writing. The sink closes the file after half a
    second without records, and records wait while another process has it open. Access to other
    files and to extensions is switched off.
    """

    connector_type = ConnectorType("duckdb", "sink", requires=("duckdb", "pyarrow"), extra="duckdb")
    guarantee = "exactly once"
    example = """\
path: shop.duckdb
table: orders
mode: upsert
key: id"""

    path: Annotated[str, Field(min_length=1), Mark.PATH]
    """The database file. The sink creates it and its directory if needed."""

    def backend(self, stage: Stage) -> Backend:
        """See the base class."""
        from conveyor_connectors.duckdb.database import DuckdbBackend  # noqa: PLC0415

        return DuckdbBackend(self.path, stage.policy, writes=True)
