"""Service calls over the stream transport: the gRPC messages, each with an index.

A sidecar needs to know where each record of a response begins. Over gRPC it must parse the response
to find out. Here the service sends the lengths (`Exchange.lengths`), and the sidecar cuts out the
records in one piece. A malformed record is then detected by the next service.
"""

from __future__ import annotations

import struct

import grpc
from google.protobuf.message import DecodeError

from conveyor_sdk.carrier.columns import sum_u32, varint, write_u32
from conveyor_sdk.carrier.errors import MalformedMessage, MalformedStream
from conveyor_sdk.carrier.frame import Frame, check_frame
from conveyor_sdk.carrier.framing import Received
from conveyor_sdk.carrier.lineage import Origin
from conveyor_sdk.carrier.requests import (
    SourceAnswer,
    TransformAnswer,
    batch_place,
    field_lengths,
    run_lengths,
    source_records,
    split_read_response,
    transform_answer,
)
from conveyor_sdk.wire import closed_pb2, frame_pb2
from conveyor_sdk.wire.carrier_pb2 import Exchange

SERVICES_PURPOSE = "services/1"
SERVICES_SILENCE_S = 660.0
"""The silence timeout. It exceeds the longest call (10 min), because a process whose handler blocks
cannot send keepalives. A process that exits closes its connections anyway.
"""
PROCESS_METHOD = "/conveyor.service.v1.Transform/Process"
WRITE_METHOD = "/conveyor.service.v1.Sink/Write"
READ_METHOD = "/conveyor.service.v1.Source/Read"

SHORT_BYTES = 4 * 1024
"""Below this size, the compiled loops split a response faster than its index and protobuf do."""

_HEAD = struct.Struct(">I")


def exchange_parts(head: Exchange, *payload: bytes) -> tuple[bytes, ...]:
    """Return the parts of one message on the stream."""
    data = head.SerializeToString()
    return (_HEAD.pack(len(data)), data, *payload)


def too_large(call: int, message: tuple[bytes, ...], bytes_max: int) -> Exchange | None:
    """Return a message that fails the call if `message` exceeds `bytes_max`, or else None.

    The status and text are the same as gRPC's.
    """
    size = sum(map(len, message))
    if size <= bytes_max:
        return None
    return Exchange(
        call=call,
        end=True,
        status=grpc.StatusCode.RESOURCE_EXHAUSTED.value[0],
        details=f"message larger than max ({size} vs. {bytes_max})",
    )


def split_exchange(message: Received) -> tuple[Exchange, memoryview]:
    """Split a message into its head and its payload, without copying the payload.

    Raises:
        MalformedStream: The head is truncated or invalid.
    """
    size = _HEAD.unpack_from(message)[0] if len(message) >= _HEAD.size else len(message)
    end = _HEAD.size + size
    if end > len(message):
        raise MalformedStream("a message of a call is shorter than its head")
    view = memoryview(message)
    try:
        return Exchange.FromString(bytes(view[_HEAD.size : end])), view[end:]
    except DecodeError as error:
        raise MalformedStream("the head of a call's message cannot be parsed") from error


def index_of(frame: Frame) -> frame_pb2.Data:
    """Return the part of a frame's index that is needed to compute its record IDs."""
    return frame_pb2.Data(
        count=frame.count,
        origin_indexes=frame.origin_indexes_column,
        offsets=frame.offsets_column,
        paths=frame.paths_column,
        origins=map(Origin.encode, frame.origins),
    )


def indexed_answer(method: str, data: bytes) -> tuple[Exchange, bytes]:
    """Return the head for a response, and the response as it is sent on the stream.

    Args:
        method: The called method.
        data: The response as serialized by protobuf, with its fields in numerical order.
    """
    if method == PROCESS_METHOD:
        lengths = run_lengths(data, 0, opened=False)
        if lengths is None:
            answer = closed_pb2.ClosedTransformResponse.FromString(data)
            lengths = write_u32(field_lengths(answer.records))
        return Exchange(lengths=lengths), data
    if method == READ_METHOD:
        place = batch_place(data)
        lengths = None if place is None else run_lengths(data, place[1], opened=False)
        if place is not None and lengths is not None:
            start, records_at = place
            return Exchange(lengths=lengths, records_at=records_at - start), data[start:]
        response = closed_pb2.ClosedReadResponse.FromString(data)
        batch = response.batch
        if batch.partition:
            name = len(batch.partition.encode())
            start = 1 + len(varint(name)) + name
            lengths = write_u32(field_lengths(batch.records))
            return Exchange(lengths=lengths, records_at=start), data[-batch.ByteSize() :]
    return Exchange(), data


def transform_answer_of(head: Exchange, payload: memoryview) -> TransformAnswer:
    """Split a transform's response, leaving its records serialized.

    Raises:
        MalformedMessage: The response or its index is invalid.
    """
    body, rest = _cut(head, payload)
    answer = transform_answer(body, head.lengths, rest)
    if answer is None:
        raise MalformedMessage("the record index in a service's response omits some of its records")
    return answer


def source_answer_of(head: Exchange, payload: memoryview) -> SourceAnswer:
    """Split a source's response, leaving its records serialized.

    Raises:
        MalformedMessage: The message is not a `ReadResponse`.
    """
    if not head.records_at:
        return split_read_response(bytes(payload))
    body, rest = _cut(head, payload)
    try:
        batch = closed_pb2.ClosedSourceBatch.FromString(rest)
    except DecodeError as error:
        raise MalformedMessage("the message cannot be parsed as a SourceBatch") from error
    return SourceAnswer(batch=source_records(batch.partition, body, head.lengths, batch))


def _cut(head: Exchange, payload: memoryview) -> tuple[bytes, bytes]:
    """Return the run of records, and the message without it."""
    if len(head.lengths) % 4:
        raise MalformedMessage("the record index in a service's response has an invalid length")
    start = head.records_at
    end = start + sum_u32(head.lengths)
    if end > len(payload):
        raise MalformedMessage("the record index in a service's response extends beyond its end")
    return bytes(payload[start:end]), b"".join((payload[:start], payload[end:]))


def lineage_of(index: frame_pb2.Data) -> bytes:
    """Return the 16-byte IDs of the records that an index describes.

    Raises:
        MalformedFrame: The columns are inconsistent.
    """
    count = index.count
    origins = tuple(map(Origin.decode, index.origins))
    columns = bytes(4 * count), index.origin_indexes, index.offsets, index.paths, b""
    frame = Frame(count, *columns, origins, b"")
    check_frame(frame)
    return frame.lineage()
