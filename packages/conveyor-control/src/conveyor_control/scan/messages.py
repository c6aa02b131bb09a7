"""Encode and decode the gRPC messages of scans.

Row data makes up almost all of the traffic, and copying it costs as much as sending it. A piece of
rows is therefore written into its message in one step and read in place. A `RowPiece` has the same
bytes as a `ScanPiece` with only `arrow_ipc` set, so any protobuf implementation can send or read
it.
"""

from __future__ import annotations

import io
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NamedTuple

import grpc

from conveyor_control.scan.arrow_pieces import Part
from conveyor_control.scan.query_handler import ScanRequest
from conveyor_control.wire import scan_pb2 as wire

VERSION_TRAILER = "conveyor-assignment-version"
"""The trailer in which a node reports its assignment version if it differs from the request."""

Piece = wire.ScanPiece | memoryview
"""A received piece: either a message or the Arrow IPC bytes of rows."""

_METHOD = "/conveyor.control.v1.RemoteScan/Scan"
_ROWS_TAG, _BEGUN_ROWS_TAG = 0x0A, 0x12
"""The protobuf tags of `arrow_ipc` and `begun_arrow_ipc`."""


class RowPiece(NamedTuple):
    """A serialised message that contains rows."""

    message: bytes


class RowMessages:
    """Builds row messages, reusing one buffer unless the previous message is still in use."""

    def __init__(self) -> None:
        self._bytes = io.BytesIO()

    def piece(self, parts: Sequence[Part], *, begun: bool = False) -> RowPiece:
        """Wrap Arrow IPC bytes in a message. Set `begun` for all but a batch's last piece."""
        length, head = sum(map(len, parts)), bytearray([_BEGUN_ROWS_TAG if begun else _ROWS_TAG])
        while length > 0x7F:
            head.append(length & 0x7F | 0x80)
            length >>= 7
        head.append(length)
        self._bytes.seek(0)
        self._bytes.writelines((head, *parts))
        self._bytes.truncate()
        return RowPiece(self._bytes.getvalue())


def scan_method(service: Callable[..., Awaitable[None]]) -> grpc.GenericRpcHandler:
    """Return the gRPC handler that serves scans."""
    method = grpc.unary_stream_rpc_method_handler(service, wire.ScanRequest.FromString, _serialized)
    _, name, method_name = _METHOD.split("/")
    return grpc.method_handlers_generic_handler(name, {method_name: method})


def _serialized(piece: wire.ScanPiece | RowPiece) -> bytes:
    return piece.message if isinstance(piece, RowPiece) else piece.SerializeToString()


def call_scan(
    channel: grpc.aio.Channel, request: ScanRequest
) -> grpc.aio.UnaryStreamCall[Any, Piece]:
    """Start a scan call. Rows arrive as views of their Arrow IPC bytes."""
    method = channel.unary_stream(_METHOD, wire.ScanRequest.SerializeToString, _deserialized)
    return method(request_message(request))


def _deserialized(message: bytes) -> Piece:
    if message[:1] != bytes([_ROWS_TAG]):
        return wire.ScanPiece.FromString(message)
    length, place = 0, 1
    while True:
        length |= (message[place] & 0x7F) << 7 * (place - 1)
        place += 1
        if message[place - 1] < 0x80:
            break
    if len(message) != place + length:  # A newer release has added fields.
        return memoryview(wire.ScanPiece.FromString(message).arrow_ipc)
    return memoryview(message)[place:]


def request_message(request: ScanRequest) -> wire.ScanRequest:
    """Convert a request to its protobuf message."""
    message = wire.ScanRequest(
        table=request.table,
        filter=request.filter_sql,
        limit=request.limit,
        assignment_version=request.assignment_version,
        takes_offers=True,
    )
    if request.projection is not None:
        message.projection.SetInParent()
        for column in request.projection:
            if isinstance(column, str):
                message.projection.columns.add(name=column)
            else:
                message.projection.columns.add(place=column)
    return message


def request_of(message: wire.ScanRequest) -> ScanRequest:
    """Convert a protobuf message to a request."""
    projection: list[int | str] | None = None
    if message.HasField("projection"):
        columns = message.projection.columns
        projection = [one.name if one.HasField("name") else one.place for one in columns]
    return ScanRequest(
        message.table,
        projection,
        message.filter if message.HasField("filter") else None,
        message.limit if message.HasField("limit") else None,
        message.assignment_version if message.HasField("assignment_version") else None,
    )
