"""Converts between frames and service messages without parsing the records.

The records of a response almost always form one contiguous run of field 2, which is exactly the
body of a frame. The compiled loops (`native.py`) locate and cut out that run, and protobuf parses
the rest.

Without those loops, or if the response has another layout, it is parsed with a *closed* schema
(`wire/closed.proto`) in which `records` are `bytes`. Serializing that message again puts its
records first, as one run, whatever order and encoding the service chose. In the other direction, a
request is the serialized `Call`, a frame's body and a short tail, joined.

A malformed record would otherwise be noticed only by the next service, so `opened=True`, the
default for responses, validates each record once.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from conveyor_sdk.carrier import native
from conveyor_sdk.carrier.columns import (
    new_varint,
    read_u64,
    sum_u32,
    varint,
    write_u32,
    write_u64,
)
from conveyor_sdk.carrier.errors import MalformedMessage
from conveyor_sdk.carrier.outputs import parents_of
from conveyor_sdk.wire import closed_pb2

if TYPE_CHECKING:
    from conveyor_sdk.wire import record_pb2, source_pb2

OVERTIME = 2
"""A call with several records may take this multiple of its stage's timeout."""

_RECORD_TAG = b"\x12"
_LINEAGE_TAG = b"\x1a"
_BATCH_ID_TAG = b"\x20"
_TURNS_TAG = b"\x2a"
_ENDED_TAG = b"\x32"
_PROGRESS_TAG = b"\x3a"
_BATCH_TAG = 0x0A
_PARTITION_TAG = 0x0A
_RECORDS_TAG = 0x12
_OFFSETS_TAG = 0x22
_ANSWERED_TAG = 0x30
_ANSWERED = bytes([_ANSWERED_TAG])


@dataclass(slots=True)
class TransformAnswer:
    """A `TransformResponse` whose records are still serialized.

    Attributes:
        body: The records, as a run of `records` fields.
        lengths: A u32 column with the size of each record in `body`.
        parents: The index of each record's input.
        routes: Empty, or each record's target stage. An empty string means every matching edge.
        failures: The inputs that failed.
        batch_id: The request's batch ID.
        given_out_us: The time up to which all windows are emitted, in microseconds of Unix time, or
            None if it was not reported.
        rows: Empty, or a u32 column with each table's number of rows and 0 for other records.
    """

    body: bytes
    lengths: bytes
    parents: Sequence[int]
    routes: Sequence[str]
    failures: Sequence[record_pb2.Failure]
    batch_id: int
    given_out_us: int | None = None
    rows: bytes = b""


@dataclass(slots=True)
class SourceAnswer:
    """A `ReadResponse`. At most one of its fields is set."""

    batch: SourceRecords | None = None
    revoked: source_pb2.Revoked | None = None
    finished: source_pb2.Finished | None = None
    failure: source_pb2.SourceFailure | None = None
    progress: source_pb2.LogProgress | None = None
    backlog: source_pb2.SourceBacklog | None = None


@dataclass(slots=True)
class SourceRecords:
    """A `SourceBatch` whose records are still serialized.

    Attributes:
        partition: The partition that the records come from.
        body: The records, as a run of `records` fields.
        lengths: A u32 column with the size of each record in `body`.
        positions: The position to resume after each record. Empty if `offsets` is used.
        offsets: Each record's stable offset. Empty if `positions` is used.
        oversize: Descriptions of the records that were too large to send.
        rows: If the batch is a cut, a u32 column with the number of rows of each of its tables.
        first_offset: If the batch is a cut, the offset of its first row.
    """

    partition: str
    body: bytes
    lengths: bytes
    positions: Sequence[bytes]
    offsets: Sequence[int]
    oversize: Sequence[source_pb2.Oversize]
    rows: bytes = b""
    first_offset: int = 0


def split_transform_response(data: bytes, *, opened: bool = True) -> TransformAnswer:
    """Split a serialized `TransformResponse`.

    Raises:
        MalformedMessage: The message is invalid or, with `opened`, one of its records is.
    """
    cut = cut_records(data, _records_place(data, 0), opened)
    if cut is not None:
        body, lengths, rest = cut
        answer = transform_answer(body, lengths, rest)
        if answer is not None:
            return answer
    message = _transform_response(data)
    body, lengths = _run(message, message.records, opened)
    return _transform_answer(body, lengths, message, parents_of(message.parents[:]))


def transform_answer(body: bytes, lengths: bytes, rest: bytes) -> TransformAnswer | None:
    """Combine extracted records with the `rest` of their response. None if it has more records.

    Raises:
        MalformedMessage: `rest` is not a `TransformResponse`.
    """
    count = len(lengths) // 4
    every = every_input(count)
    if rest.startswith(every):  # This is the usual case, and needs no parsing.
        message = _transform_response(rest[len(every) :])
        if not (message.parents or message.records):
            return _transform_answer(body, lengths, message, range(count))
    message = _transform_response(rest)
    if message.records:
        return None
    return _transform_answer(body, lengths, message, parents_of(message.parents[:]))


def _transform_response(data: bytes) -> closed_pb2.ClosedTransformResponse:
    try:
        return closed_pb2.ClosedTransformResponse.FromString(data)
    except DecodeError as error:
        raise MalformedMessage("the response cannot be parsed as a TransformResponse") from error


def _transform_answer(
    body: bytes,
    lengths: bytes,
    message: closed_pb2.ClosedTransformResponse,
    parents: Sequence[int],
) -> TransformAnswer:
    return TransformAnswer(
        body=body,
        lengths=lengths,
        parents=parents,
        routes=message.routes[:],
        failures=message.failures[:],
        batch_id=message.batch_id,
        given_out_us=message.given_out.ToMicroseconds() if message.HasField("given_out") else None,
        rows=write_u32(message.rows) if message.rows else b"",
    )


@lru_cache(maxsize=64)
def every_input(count: int) -> bytes:
    """Serialize the `parents` field of a response with one output for each of `count` inputs."""
    return closed_pb2.ClosedTransformResponse(parents=range(count)).SerializeToString()


def batch_id_of(answer: bytes) -> int:
    """Return the batch ID of a serialized `TransformResponse` or `SinkResponse`.

    Raises:
        MalformedMessage: The response is invalid.
    """
    place = native.loops.place_of(answer, 0, _ANSWERED_TAG) if native.COMPILED else 0
    if native.COMPILED and 0 <= place < len(answer):
        number = native.loops.packed_numbers(answer, place + 1, len(answer))
        if number is not None and len(number) == 8:  # nothing follows
            return int.from_bytes(number, "little")
    try:
        return closed_pb2.BatchAnswer.FromString(answer[max(0, place) :]).batch_id
    except DecodeError as error:
        raise MalformedMessage("a response on a stream cannot be parsed") from error


def plain_batch(data: bytes, *, bare: bool = False) -> tuple[str, bytes, bytes, bytes] | None:
    """Split a `ReadResponse` that holds only a batch of records with offsets.

    Args:
        data: The message.
        bare: Whether `data` is the `SourceBatch` itself.

    Returns:
        The partition, the records, their lengths (a u32 column) and their offsets (a u64 column).
            None if the message needs the general parser.
    """
    if not native.COMPILED:
        return None
    loops = native.loops
    start, end = (0, len(data)) if bare else loops.field(data, 0, _BATCH_TAG)
    name, name_end = loops.field(data, start, _PARTITION_TAG) if end == len(data) else (0, 0)
    if not name_end:
        return None
    offsets_at = loops.place_of(data, name_end, _OFFSETS_TAG)
    numbers, numbers_end = loops.field(data, offsets_at, _OFFSETS_TAG) if offsets_at > 0 else (0, 0)
    if not numbers_end:
        return None
    at = numbers_end if offsets_at == name_end else name_end
    lengths = loops.record_lengths(data, at, True)
    offsets = loops.packed_numbers(data, numbers, numbers_end)
    if not lengths or offsets is None or len(offsets) != 2 * len(lengths):
        return None
    size = loops.sum_u32(lengths)
    if (name_end - start) + (numbers_end - offsets_at) + size != end - start:
        return None
    try:
        return data[name:name_end].decode(), data[at : at + size], lengths, offsets
    except UnicodeDecodeError:
        return None


def plain_outputs(data: bytes, count: int, batch_id: int) -> tuple[bytes, bytes] | None:
    """Split a `TransformResponse` that holds exactly one output per input and nothing else.

    Args:
        data: The response.
        count: The number of inputs.
        batch_id: The request's batch ID.

    Returns:
        The records and their lengths (a u32 column). None if the message needs the general parser.
    """
    lengths = native.loops.record_lengths(data, 0, True) if native.COMPILED else None
    if lengths is None or len(lengths) != 4 * count:
        return None
    end = native.loops.sum_u32(lengths)
    rest = every_input(count) + _ANSWERED + new_varint(batch_id)
    return (data[:end], lengths) if data[end:] == rest else None


def _records_place(data: bytes, at: int) -> int:
    """Return the position of the first `records` field, or -1 if protobuf must find it."""
    return native.loops.place_of(data, at, _RECORDS_TAG) if native.COMPILED else -1


def run_lengths(data: bytes, at: int, opened: bool) -> bytes | None:
    """Return the size of each consecutive `records` field from `at` on.

    Returns:
        A u32 column, or None if protobuf must parse the message or the loops are not compiled.
    """
    return native.loops.record_lengths(data, at, opened) if native.COMPILED and at >= 0 else None


def cut_records(data: bytes, at: int, opened: bool) -> tuple[bytes, bytes, bytes] | None:
    """Cut the run of `records` at `at` out of a message. `at` is -1 if it is unknown.

    Returns:
        The run, its lengths and the rest of the message, or None as for `run_lengths`.
    """
    lengths = run_lengths(data, at, opened)
    if lengths is None:
        return None
    end = at + sum_u32(lengths)
    return data[at:end], lengths, data[:at] + data[end:]


def split_read_response(data: bytes, *, opened: bool = True) -> SourceAnswer:
    """Split a source's serialized `ReadResponse`.

    Raises:
        MalformedMessage: The message is invalid or, with `opened`, one of its records is.
    """
    records = _source_records(data, opened)
    if records is not None:
        return SourceAnswer(batch=records)
    try:
        message = closed_pb2.ClosedReadResponse.FromString(data)
    except DecodeError as error:
        raise MalformedMessage("the message cannot be parsed as a ReadResponse") from error
    match message.WhichOneof("message"):
        case "batch":
            batch = message.batch
            partition = batch.partition
            batch.ClearField("partition")
            body, lengths = _run(batch, batch.records, opened)
            return SourceAnswer(batch=source_records(partition, body, lengths, batch))
        case "revoked":
            return SourceAnswer(revoked=message.revoked)
        case "finished":
            return SourceAnswer(finished=message.finished)
        case "failure":
            return SourceAnswer(failure=message.failure)
        case "progress":
            return SourceAnswer(progress=message.progress)
        case "backlog":
            return SourceAnswer(backlog=message.backlog)
        case _:
            return SourceAnswer()


def source_records(
    partition: str,
    body: bytes,
    lengths: bytes,
    batch: closed_pb2.ClosedSourceBatch,
    offsets: bytes = b"",
) -> SourceRecords:
    """Combine a batch with its extracted records and, optionally, its offsets (a u64 column)."""
    return SourceRecords(
        partition=partition,
        body=body,
        lengths=lengths,
        positions=batch.positions[:],
        offsets=read_u64(offsets or write_u64(batch.offsets)),
        oversize=batch.oversize[:],
        rows=write_u32(batch.rows) if batch.rows else b"",
        first_offset=batch.first_offset,
    )


def _source_records(data: bytes, opened: bool) -> SourceRecords | None:
    """Return the batch of a `ReadResponse`, or None if protobuf must parse all of it."""
    place = batch_place(data)
    if place is None:
        return None
    start, records_at = place
    cut = cut_records(data, records_at, opened)
    if cut is None:
        return None
    body, lengths, rest = cut
    offsets, rest = _cut_offsets(rest, start)
    try:
        batch = closed_pb2.ClosedSourceBatch.FromString(rest)
    except DecodeError:
        return None
    if batch.records or (offsets and batch.offsets):
        return None
    return source_records(batch.partition, body, lengths, batch, offsets)


def _cut_offsets(data: bytes, at: int) -> tuple[bytes, bytes]:
    """Cut the `offsets` out of the batch that starts at `at`.

    Returns:
        The offsets as a u64 column, and the rest of the batch. If protobuf must parse them, the
            column is empty and the batch is whole.
    """
    place = native.loops.place_of(data, at, _OFFSETS_TAG)
    start, end = native.loops.field(data, place, _OFFSETS_TAG) if place >= 0 else (0, 0)
    offsets = native.loops.packed_numbers(data, start, end) if end else None
    return (offsets, data[at:place] + data[end:]) if offsets else (b"", data[at:])


def batch_place(data: bytes) -> tuple[int, int] | None:
    """Return the start of a `ReadResponse`'s batch, and the start of its records.

    Returns:
        The two positions, or None if the message is not a batch or the loops are not compiled.
    """
    if not native.COMPILED:
        return None
    start, end = native.loops.field(data, 0, _BATCH_TAG)
    if not start or end != len(data):
        return None
    _, after_partition = native.loops.field(data, start, _PARTITION_TAG)
    records_at = _records_place(data, after_partition) if after_partition else -1
    if records_at == len(data):
        records_at = after_partition  # there are none
    return (start, records_at) if records_at >= 0 else None


def push_records(message: closed_pb2.ClosedPushRequest) -> tuple[bytes, bytes]:
    """Return the records of a push request as a body and its lengths, without validating them."""
    message.ClearField("pipeline")  # This is the only field that precedes the records.
    return _run(message, message.records, opened=False)


def _run(
    message: (
        closed_pb2.ClosedTransformResponse
        | closed_pb2.ClosedSourceBatch
        | closed_pb2.ClosedPushRequest
    ),
    records: Sequence[bytes],
    opened: bool,
) -> tuple[bytes, bytes]:
    """Return the records, which are the first field of `message`, as a body and its lengths."""
    lengths = field_lengths(records)
    body = message.SerializeToString()[: sum(lengths)]
    if opened:
        check_body(body)
    return body, write_u32(lengths)


def field_lengths(records: Sequence[bytes]) -> list[int]:
    """Return the size of each record in a body, including its tag and length."""
    return [
        n + 2 if n < 0x80 else n + 3 if n < 0x4000 else n + 4 if n < 0x200000 else n + 5
        for n in map(len, records)
    ]


def check_body(body: bytes) -> None:
    """Validate every record of a body.

    Raises:
        MalformedMessage: A record is invalid, for example because its type is not UTF-8.
    """
    try:
        closed_pb2.RecordRun.FromString(body)
    except DecodeError as error:
        raise MalformedMessage("a record in the message cannot be parsed as a Record") from error


def record_field(record: bytes) -> bytes:
    """Return one serialized record as an element of a body: tag, length, record."""
    return b"".join((_RECORD_TAG, varint(len(record)), record))


def encode_call(call: record_pb2.Call) -> bytes:
    """Serialize `call` as the first field of a request. The result can be reused."""
    data = call.SerializeToString()
    return b"".join((b"\x0a", varint(len(data)), data))


def service_request(
    call: bytes, bodies: Sequence[bytes], lineage: bytes, batch_id: int, turns: bytes = b""
) -> bytes:
    """Return a serialized `TransformRequest` or `SinkRequest`; see `request_parts`."""
    return b"".join(request_parts(call, bodies, lineage, batch_id, turns))


def request_parts(
    call: bytes,
    bodies: Sequence[bytes],
    lineage: bytes,
    batch_id: int,
    turns: bytes = b"",
    *,
    ended: bytes = b"",
    progress: bytes = b"",
) -> list[bytes]:
    """Return the parts of a `TransformRequest` or `SinkRequest`, which share a wire format.

    Args:
        call: The result of `encode_call`.
        bodies: The bodies of frames.
        lineage: The 16-byte ID of each record, or empty.
        batch_id: Any number, which the response echoes.
        turns: For a sink after an ordered edge, the frames' key hashes.
        ended: For a transactional sink; see `SinkRequest`.
        progress: A serialized `CallProgress`, or empty.
    """
    parts = [call, *bodies]
    if lineage:
        parts += (_LINEAGE_TAG, varint(len(lineage)), lineage)
    if batch_id:
        parts += (_BATCH_ID_TAG, new_varint(batch_id))
    if turns:
        parts += (_TURNS_TAG, varint(len(turns)), turns)
    if ended:
        parts += (_ENDED_TAG, varint(len(ended)), ended)
    if progress:
        parts += (_PROGRESS_TAG, varint(len(progress)), progress)
    return parts
