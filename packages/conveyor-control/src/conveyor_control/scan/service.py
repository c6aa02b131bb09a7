"""The scan server, which lets other nodes read this node's tables.

Invariants:

- With TLS, only nodes of the cluster may scan.
- Rows are read and sent at the reader's pace. A scan pins the rows that it reads, so it ends as
  soon as the reader disconnects or consumes nothing for `reader_idle_seconds`.
- A response ends with its row count, so a truncated result is never mistaken for a complete one.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AsyncExitStack
from functools import partial

import grpc
import pyarrow as pa

from conveyor_control.core.scan_filter import FilterError
from conveyor_control.members import NodeId
from conveyor_control.scan.arrow_tables import split
from conveyor_control.scan.messages import VERSION_TRAILER, request_of, scan_method
from conveyor_control.scan.query_handler import (
    OpenScan,
    QueryHandlerSlot,
    RemoteQueryHandler,
    ScanRequest,
    StreamingQueryHandler,
    UnknownTable,
)
from conveyor_control.scan.row_offer import offer_rows
from conveyor_control.scan.row_selection import RowSelection
from conveyor_control.scan.row_sender import Context, ReaderAwayError, RowSender
from conveyor_control.tls import ClusterTls, calling_node, cluster_tls
from conveyor_control.wire import scan_pb2 as wire


class RemoteScanService:
    """The gRPC service that serves scans from the handler in a `QueryHandlerSlot`."""

    def __init__(
        self,
        handlers: QueryHandlerSlot,
        tls: ClusterTls | None = None,
        *,
        scans_max: int = 64,
        reader_idle_seconds: float = 300.0,
    ) -> None:
        self._handlers = handlers
        self._tls = tls
        self._free = scans_max
        self._reader_idle_seconds = reader_idle_seconds

    def add_to(self, server: grpc.aio.Server) -> None:
        """Add this service to a gRPC server."""
        server.add_generic_rpc_handlers((scan_method(self.scan),))

    async def scan(self, request: wire.ScanRequest, context: Context) -> None:
        """Serve one scan."""
        node = await calling_node(context, self._tls)
        if not self._free:
            await context.abort(
                grpc.StatusCode.RESOURCE_EXHAUSTED,
                "this node has reached its limit of concurrent scans",
            )
        self._free -= 1
        try:
            answer = await self._open(request_of(request), context)
            await self._send(answer, request, node, context)
            return
        except ReaderAwayError as error:
            trouble = str(error)
        finally:
            self._free += 1
        # The reader gets this status when it resumes. No rows are retained until then.
        await context.abort(grpc.StatusCode.ABORTED, trouble)

    async def _open(self, request: ScanRequest, context: Context) -> OpenScan:
        handler = self._handlers.handler
        if handler is None:
            await context.abort(grpc.StatusCode.UNAVAILABLE, "this node does not serve scans yet")
        try:
            answer = await _answer(handler, request)
        except UnknownTable as error:
            await context.abort(grpc.StatusCode.NOT_FOUND, str(error))
        except FilterError as error:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(error))
        wanted, there = request.assignment_version, answer.assignment_version
        if wanted is not None and there not in {None, wanted}:
            context.set_trailing_metadata(((VERSION_TRAILER, str(there)),))
            await context.abort(
                grpc.StatusCode.FAILED_PRECONDITION,
                f"this node's rows belong to assignment version {there}, not {wanted}",
            )
        return answer

    async def _send(
        self, answer: OpenScan, asked: wire.ScanRequest, node: NodeId, context: Context
    ) -> None:
        """Send a result, and close its batch source when sending ends."""
        begin = wire.ScanBegin(
            schema=answer.schema.serialize().to_pybytes(),
            assignment_version=answer.assignment_version,
        )
        selection = RowSelection(
            answer.schema, limit=asked.limit if asked.HasField("limit") else None
        )
        meet = partial(offer_rows, context.peer(), node, self._tls or cluster_tls())
        sender = RowSender(
            answer.schema, context, self._reader_idle_seconds, meet if asked.takes_offers else None
        )
        rows = 0
        async with AsyncExitStack() as reading:
            if isinstance(answer.batches, AsyncGenerator):
                reading.push_async_callback(answer.batches.aclose)
            reading.push_async_callback(sender.aclose)
            await sender.write(wire.ScanPiece(begin=begin))
            async for batch in answer.batches:
                for part in split(selection.pick(batch), sender.batch_bytes):
                    rows += part.num_rows
                    await sender.send(part)
                if selection.full:
                    break
        await sender.write(wire.ScanPiece(end=wire.ScanEnd(rows=rows)))


async def _answer(
    handler: RemoteQueryHandler | StreamingQueryHandler, request: ScanRequest
) -> OpenScan:
    if isinstance(handler, StreamingQueryHandler):
        return await handler.open_scan(request)
    rows = await handler.remote_scan(request.table, request.projection, request.filter_sql)
    return OpenScan(rows.schema, _batches(rows))


async def _batches(rows: pa.RecordBatch | pa.Table) -> AsyncIterator[pa.RecordBatch]:
    for batch in rows.to_batches() if isinstance(rows, pa.Table) else [rows]:
        yield batch
