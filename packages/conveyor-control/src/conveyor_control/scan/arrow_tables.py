"""Serve scans incrementally from Arrow tables and readers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterator, Mapping
from contextlib import aclosing

import pyarrow as pa

from conveyor_control.scan.query_handler import (
    OpenScan,
    Projection,
    ScanRequest,
    UnknownTable,
)
from conveyor_control.scan.row_selection import RowSelection

TableSource = Callable[[], pa.Table | pa.RecordBatch | pa.RecordBatchReader]
"""A function that returns this node's current rows. The result must not change afterwards."""

STEP_BYTES = 4 * 1024 * 1024
"""The number of bytes filtered before yielding to the event loop."""


class ArrowTables:
    """A query handler that serves Arrow tables by name.

    `tables` maps each name to a function that returns the current rows. `assignment_version`
    returns the assignment version of those rows, or None if the tables are not partitioned by an
    assignment. Both are called together, so that they are consistent.
    """

    def __init__(
        self,
        tables: Mapping[str, TableSource],
        assignment_version: Callable[[], int | None] = lambda: None,
    ) -> None:
        self._tables = tables
        self._assignment_version = assignment_version

    async def open_scan(self, request: ScanRequest) -> OpenScan:
        """Start a scan. See `StreamingQueryHandler`."""
        source = self._tables.get(request.table)
        if source is None:
            names = ", ".join(sorted(self._tables)) or "none"
            raise UnknownTable(f"there is no table {request.table!r}; available tables: {names}")
        rows, version = source(), self._assignment_version()
        selection = RowSelection(rows.schema, *request[1:4])
        return OpenScan(selection.schema, _selected(rows, selection), version)

    async def remote_scan(
        self, table: str, projection: Projection | None, filter_sql: str | None
    ) -> pa.Table:
        """Return the complete result of a scan. See `RemoteQueryHandler`."""
        answer = await self.open_scan(ScanRequest(table, projection, filter_sql))
        return pa.Table.from_batches([batch async for batch in answer.batches], answer.schema)


async def _selected(
    rows: pa.Table | pa.RecordBatch | pa.RecordBatchReader, selection: RowSelection
) -> AsyncGenerator[pa.RecordBatch]:
    """Yield the selected rows and columns."""
    async with aclosing(_batches(rows)) as batches:
        async for batch in batches:
            for step in split(batch, STEP_BYTES):
                if selection.full:
                    return
                wanted = selection.pick(step)
                if wanted.num_rows:
                    yield wanted
                await asyncio.sleep(0)


async def _batches(
    rows: pa.Table | pa.RecordBatch | pa.RecordBatchReader,
) -> AsyncGenerator[pa.RecordBatch]:
    if isinstance(rows, pa.RecordBatch):
        yield rows
        return
    if isinstance(rows, pa.Table):
        for batch in rows.to_batches():
            yield batch
        return
    with rows:
        while batch := await _next(rows):
            yield batch


async def _next(reader: pa.RecordBatchReader) -> pa.RecordBatch | None:
    """Read the next batch in a thread, and wait for that thread even if cancelled."""
    reading = asyncio.ensure_future(asyncio.to_thread(next, reader, None))
    try:
        return await asyncio.shield(reading)
    except asyncio.CancelledError:
        await asyncio.wait([reading])  # A reader must not be closed during a read.
        raise


def split(batch: pa.RecordBatch, bytes_max: int) -> Iterator[pa.RecordBatch]:
    """Split a batch into slices of about `bytes_max` bytes, each with at least one row.

    If rows differ in size, a slice of several rows can be up to twice that large.
    """
    rows = max(1, batch.num_rows * bytes_max // max(1, batch.nbytes))
    for start in range(0, batch.num_rows, rows):
        part = batch.slice(start, rows)
        if part.num_rows > 1 and part.nbytes > 2 * bytes_max:
            yield from split(part, bytes_max)
        else:
            yield part
