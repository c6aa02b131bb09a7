"""The scan client, which streams a table from another node.

Invariants:

- Read-ahead is limited to the connection's buffers, and the remote node stops when the reader
  closes the stream.
- Until the response begins, the client retries an unreachable node and looks up its address again.
  After that, a broken scan is an error, so rows are never duplicated.
- If a node does not understand a filter, it sends all rows and the client filters them. Nodes of
  different releases therefore give the same result.
- A silent node times out after `idle_seconds`. Time that the reader spends between batches does not
  count.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from types import TracebackType
from typing import NamedTuple, Protocol, Self

import grpc
import pyarrow as pa

from conveyor_control.core.scan_filter import FilterError, parse_filter
from conveyor_control.errors import ScanError
from conveyor_control.kv.base import ClusterKv
from conveyor_control.members import NodeId
from conveyor_control.peer_channels import PeerChannels, published_address
from conveyor_control.scan.arrow_pieces import PieceReader
from conveyor_control.scan.messages import VERSION_TRAILER, Piece, call_scan
from conveyor_control.scan.query_handler import Projection, ScanRequest
from conveyor_control.scan.row_offer import Meeting, take_offer
from conveyor_control.scan.row_selection import RowSelection
from conveyor_control.wire import scan_pb2 as wire

QueryClientPool = PeerChannels
"""An alias of `PeerChannels`: scans share their connections with other cluster calls."""

IDLE_SECONDS = 10.0
_ATTEMPTS = 3
_PAUSE_SECONDS = 0.1
_ROW_BYTES_MAX = 1024 * 1024 * 1024


class AssignmentMovedError(ScanError):
    """A node has another assignment version than requested. `version` is the node's."""

    def __init__(self, message: str, version: int) -> None:
        super().__init__(message)
        self.version = version


class Closable(Protocol):
    """A resource that is closed when a scan ends."""

    async def aclose(self) -> None:
        """Close the resource."""
        ...


class RemoteBatchStream:
    """An async iterator over the batches of one node, which can be closed at any time.

    Leaving an `async with` block stops the remote scan immediately. Otherwise it stops when the
    stream is garbage-collected. The stream ends after an error.
    """

    def __init__(
        self,
        schema: pa.Schema,
        assignment_version: int | None,
        batches: AsyncGenerator[pa.RecordBatch],
        origin: Closable,
    ) -> None:
        self.schema = schema
        self.assignment_version = assignment_version
        """The assignment version of the rows, or None if they do not depend on an assignment."""
        self._batches = batches
        self._origin = origin

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> pa.RecordBatch:
        return await anext(self._batches)

    async def aclose(self) -> None:
        """Stop the scan."""
        await self._batches.aclose()
        await self._origin.aclose()  # A generator that never started does not close its source.

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.aclose()


async def remote_scan_client(  # noqa: PLR0917 - the positional order is public API
    pool: PeerChannels,
    kv: ClusterKv,
    peer: NodeId,
    table: str,
    projection: Projection | None = None,
    filter_sql: str | None = None,
    *,
    limit: int | None = None,
    assignment_version: int | None = None,
    idle_seconds: float = IDLE_SECONDS,
) -> RemoteBatchStream | None:
    """Start scanning a table on one node.

    Returns:
        The stream of batches, or None if the node has published no address.

    Raises:
        FilterError: The filter is malformed or does not match the table.
        AssignmentMovedError: The node's rows belong to another assignment version.
        ScanError: The node is unreachable or not responding.
    """
    if filter_sql is not None:
        parse_filter(filter_sql)
    request = ScanRequest(table, projection, filter_sql, limit, assignment_version)
    for attempt in range(_ATTEMPTS):
        address = await published_address(kv, peer)
        if address is None:
            return None
        scan = _Scan(pool, peer, address, idle_seconds)
        try:
            return await scan.open(request)
        except ScanError as error:
            await pool.evict(peer)
            if not isinstance(error, _AwayError) or attempt == _ATTEMPTS - 1:
                raise
            await asyncio.sleep(_PAUSE_SECONDS)
    raise AssertionError("the last attempt returns or raises")


class _AwayError(ScanError):
    """A node is temporarily unavailable."""


class _NotUnderstoodError(ScanError):
    """A node cannot apply the requested filter or projection."""


class _Scan(NamedTuple):
    """One attempt to read from a node."""

    pool: PeerChannels
    peer: NodeId
    address: str
    idle_seconds: float

    async def open(self, request: ScanRequest) -> RemoteBatchStream:
        """Wait for the response to begin. Select rows locally if the node cannot."""
        pieces = self._pieces(request)
        try:
            first = await anext(pieces)
        except _NotUnderstoodError:
            if request[1:4] == (None, None, None):
                raise
            return await self._open_unpicked(request)
        if isinstance(first, memoryview) or not first.HasField("begin"):
            raise ScanError(f"{self} sent an invalid scan response")
        begin = first.begin
        version = begin.assignment_version if begin.HasField("assignment_version") else None
        schema = pa.ipc.read_schema(pa.py_buffer(begin.schema))
        return RemoteBatchStream(schema, version, self._batches(pieces), pieces)

    async def _open_unpicked(self, request: ScanRequest) -> RemoteBatchStream:
        wanted = ScanRequest(request.table, assignment_version=request.assignment_version)
        stream = await self.open(wanted)
        try:
            selection = RowSelection(stream.schema, *request[1:4])
        except FilterError:
            await stream.aclose()
            raise
        picked = _picked(stream, selection)
        return RemoteBatchStream(selection.schema, stream.assignment_version, picked, stream)

    async def _batches(self, pieces: AsyncGenerator[Piece]) -> AsyncGenerator[pa.RecordBatch]:
        """Assemble pieces into batches, and raise if the stream is incomplete."""
        reader, begun, rows = PieceReader(), bytearray(), 0
        async with aclosing(pieces):
            async for piece in pieces:
                if isinstance(piece, memoryview):
                    try:
                        batch = reader.read(bytes(begun + piece) if begun else piece)
                    except pa.ArrowInvalid as error:
                        raise ScanError(f"{self} sent invalid row data: {error}") from error
                    begun.clear()
                    rows += batch.num_rows
                    yield batch
                elif piece.HasField("begun_arrow_ipc"):
                    begun += piece.begun_arrow_ipc
                    if len(begun) > _ROW_BYTES_MAX:
                        raise ScanError(f"{self} sent a row of more than {_ROW_BYTES_MAX} bytes")
                elif piece.HasField("end") and piece.end.rows == rows:
                    return
                else:
                    break
        raise ScanError(f"the scan of {self} was interrupted after {rows} rows; scan again")

    async def _pieces(self, request: ScanRequest) -> AsyncGenerator[Piece]:
        """Call the node and yield its pieces. Closing the generator cancels the call."""
        async with self.pool.channel(self.peer, self.address) as channel:
            call = call_scan(channel, request)
            meeting: Meeting | None = None
            try:
                while True:
                    async with asyncio.timeout(self.idle_seconds):
                        piece = await call.read()
                    if not isinstance(piece, wire.ScanPiece | memoryview):  # End of stream.
                        return
                    if isinstance(piece, memoryview):
                        yield piece
                    elif piece.HasField("offer"):
                        meeting = meeting or self._take(piece.offer)
                    elif piece.HasField("moved") and meeting is not None:
                        connection = await meeting.connection()
                        while (rows := await connection.receive()) is not None:
                            yield rows
                    else:
                        yield piece
            except TimeoutError:
                await self.pool.evict(self.peer)  # Only this connection may be broken.
                raise _AwayError(f"{self} sent nothing for {self.idle_seconds:g} s") from None
            except grpc.aio.AioRpcError as error:
                raise self._said(error) from error
            except (OSError, ValueError) as error:
                raise ScanError(f"{self}: the data connection failed: {error}") from error
            finally:
                call.cancel()
                if meeting is not None:
                    await meeting.aclose()

    def _take(self, offer: wire.RowsOffer) -> Meeting:
        return take_offer(offer, self.address, self.peer, self.pool.tls, self.idle_seconds)

    def _said(self, error: grpc.aio.AioRpcError) -> ScanError:
        """Convert a gRPC error to a `ScanError`."""
        message = f"{self}: {error.details()}"
        match error.code():
            case grpc.StatusCode.UNAVAILABLE:
                return _AwayError(message)
            case grpc.StatusCode.INVALID_ARGUMENT:
                return _NotUnderstoodError(message)
            case grpc.StatusCode.FAILED_PRECONDITION:
                trailers = dict(error.trailing_metadata() or ())
                return AssignmentMovedError(message, int(trailers.get(VERSION_TRAILER, 0)))
        return ScanError(message)

    def __str__(self) -> str:
        return f"node {self.peer} at {self.address}"


async def _picked(
    stream: RemoteBatchStream, selection: RowSelection
) -> AsyncGenerator[pa.RecordBatch]:
    async with stream:
        async for batch in stream:
            picked = selection.pick(batch)
            if picked.num_rows:
                yield picked
            if selection.full:
                return
