"""The interfaces that an application implements to serve scans.

A `RemoteQueryHandler` returns the complete result, which is sufficient for small tables. A
`StreamingQueryHandler` yields batches as they are read and never materialises the table.
`ArrowTables` implements both for Arrow tables and readers.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from typing import TYPE_CHECKING, NamedTuple, Protocol, runtime_checkable

if TYPE_CHECKING:
    import pyarrow as pa

Projection = Sequence[int | str]
"""Columns by 0-based index or name, in output order. An empty projection only counts rows."""


class ScanRequest(NamedTuple):
    """The parameters of a scan. None selects all columns, all rows, or any version."""

    table: str
    projection: Projection | None = None
    filter_sql: str | None = None
    limit: int | None = None
    assignment_version: int | None = None


class UnknownTable(LookupError):  # noqa: N818 - named after the condition
    """This node has no such table. The message lists the available tables."""


class OpenScan(NamedTuple):
    """A started scan. Its rows are a snapshot that later changes do not affect."""

    schema: pa.Schema
    batches: AsyncIterator[pa.RecordBatch]
    """The batches. A generator is closed when the reader disconnects."""
    assignment_version: int | None = None
    """The assignment version of the rows, or None if the table is not partitioned by one."""


class RemoteQueryHandler(Protocol):
    """Serves scans by returning the complete result at once."""

    async def remote_scan(
        self, table: str, projection: Projection | None, filter_sql: str | None
    ) -> pa.RecordBatch | pa.Table:
        """Return the rows that match the filter, and then apply the projection.

        Raises:
            UnknownTable: There is no such table.
            FilterError: This handler cannot apply the filter or projection. The client then
                requests all rows and selects locally.
        """
        ...


@runtime_checkable
class StreamingQueryHandler(Protocol):
    """Serves scans by streaming batches as they are read."""

    async def open_scan(self, request: ScanRequest) -> OpenScan:
        """Start a scan. Raises the same errors as `RemoteQueryHandler.remote_scan`."""
        ...


class QueryHandlerSlot:
    """Holds the current handler, so that it can be set before or after the server starts."""

    def __init__(self, handler: RemoteQueryHandler | StreamingQueryHandler | None = None) -> None:
        self.handler = handler
