"""Between frames and the messages that services speak, without opening a record.

The records of a service's answer almost always stand in it as one run of tag 2, and that run is the
body of a frame: it is cut out wherever it stands, and protobuf parses what is left. Compiled loops
(`native.py`) find it. Without them, or whenever the answer looks otherwise, it is parsed with a
*closed* schema (`wire/closed.proto`): the same fields, but `records` are `bytes`, so that parsing
learns where each record begins and nothing else. Serialized again, such a message begins with its
records as one run, whatever order and encoding the service chose. The other way round, a request is
the serialized `Call`, the body of a frame and a short tail, joined.

Since an unopened record could be garbage that only the next service would notice, `opened=True`
(the default for answers) looks into each record once.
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
"""A call with several records has so many times the time-out of its stage."""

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
    """A `TransformResponse`, its records closed.

    Attributes:
        body: The records, a run of `records` fields.
        lengths: u32 column: bytes of each in `body`.
        parents: For each record the index of its input.
        routes: Empty, or for each record the stage that it is meant for ("" for every edge that
            takes it).
        failures: Inputs that failed.
        batch_id: The request's.
        given_out_us: All windows that end until then are given out, in microseconds of Unix time;
            None: it does not say.
    """

    body: bytes
    lengths: bytes
    parents: Sequence[int]
    routes: Sequence[str]
    failures: Sequence[record_pb2.Failure]
    batch_id: int
    given_out_us: int | None = None


@dataclass(slots=True)
class SourceAnswer:
    """A `ReadResponse`: one of the five, or none in an empty answer."""

    batch: SourceRecords | None = None
    revoked: source_pb2.Revoked | None = None
    finished: source_pb2.Finished | None = None
    failure: source_pb2.SourceFailure | None = None
    progress: source_pb2.LogProgress | None = None


@dataclass(slots=True)
class SourceRecords:
    """A `SourceBatch`, its records closed.

    Attributes:
        partition: Where they come from.
        body: The records, a run of `records` fields.
        lengths: u32 column: bytes of each in `body`.
        positions: For each record where to resume after it; empty with `offsets`.
        offsets: For each record its stable offset; empty with `positions`.
        oversize: Records above the limit, named instead of sent.
    """

    partition: str
    body: bytes
    lengths: bytes
    positions: Sequence[bytes]
    offsets: Sequence[int]
    oversize: Sequence[source_pb2.Oversize]


def split_transform_response(data: bytes, *, opened: bool = True) -> TransformAnswer:
    """Take a serialized `TransformResponse` apart.

    Raises:
        MalformedMessage: It is none, or (with `opened`) one of its records is not a record.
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
    """Return the `TransformResponse` whose records were cut out; None if there are more in `rest`.

    Raises:
        MalformedMessage: `rest` is not the rest of one.
    """
    count = len(lengths) // 4
    every = every_input(count)
    if rest.startswith(every):  # what almost every transform says is not worth parsing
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
        raise MalformedMessage("the answer cannot be parsed as a TransformResponse") from error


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
    )


@lru_cache(maxsize=64)
def every_input(count: int) -> bytes:
    """Return the field `parents` of an answer with one output for each of `count` inputs."""
    return closed_pb2.ClosedTransformResponse(parents=range(count)).SerializeToString()


def batch_id_of(answer: bytes) -> int:
    """Return whose answer a serialized `TransformResponse` or `SinkResponse` is.

    Raises:
        MalformedMessage: It is none.
    """
    place = native.loops.place_of(answer, 0, _ANSWERED_TAG) if native.COMPILED else 0
    if native.COMPILED and 0 <= place < len(answer):
        number = native.loops.packed_numbers(answer, place + 1, len(answer))
        if number is not None and len(number) == 8:  # nothing follows
            return int.from_bytes(number, "little")
    try:
        return closed_pb2.BatchAnswer.FromString(answer[max(0, place) :]).batch_id
    except DecodeError as error:
        raise MalformedMessage("an answer on a stream cannot be parsed") from error


def plain_batch(data: bytes, *, bare: bool = False) -> tuple[str, bytes, bytes, bytes] | None:
    """Take a `ReadResponse` apart that holds a batch of records with offsets, and nothing else.

    Args:
        data: The message.
        bare: It is the `SourceBatch` itself.

    Returns:
        The partition, the records, their lengths (u32 column) and offsets (u64 column, one for each
        record); None if it has to be looked at more closely.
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
    """Take a `TransformResponse` apart that says no more than one output for each input.

    Args:
        data: The answer.
        count: How many inputs there were.
        batch_id: The request's.

    Returns:
        The records and their lengths (u32 column); None if it has to be looked at more closely.
    """
    lengths = native.loops.record_lengths(data, 0, True) if native.COMPILED else None
    if lengths is None or len(lengths) != 4 * count:
        return None
    end = native.loops.sum_u32(lengths)
    rest = every_input(count) + _ANSWERED + new_varint(batch_id)
    return (data[:end], lengths) if data[end:] == rest else None


def _records_place(data: bytes, at: int) -> int:
    """Return where the first of the `records` stands; -1 if the message has to be parsed."""
    return native.loops.place_of(data, at, _RECORDS_TAG) if native.COMPILED else -1


def run_lengths(data: bytes, at: int, opened: bool) -> bytes | None:
    """Return the bytes of each of the `records` that stand in a row from `at` on, as a u32 column.

    Returns:
        None if the message has to be parsed instead, also because no loop for this is compiled.
    """
    return native.loops.record_lengths(data, at, opened) if native.COMPILED and at >= 0 else None


def cut_records(data: bytes, at: int, opened: bool) -> tuple[bytes, bytes, bytes] | None:
    """Cut the run of `records` that begins at `at` out of a message; -1: nobody knows where.

    Returns:
        The run, its lengths (see `run_lengths`) and the message without it; or None likewise.
    """
    lengths = run_lengths(data, at, opened)
    if lengths is None:
        return None
    end = at + sum_u32(lengths)
    return data[at:end], lengths, data[:at] + data[end:]


def split_read_response(data: bytes, *, opened: bool = True) -> SourceAnswer:
    """Take a serialized `ReadResponse` of a source apart.

    Raises:
        MalformedMessage: It is none, or (with `opened`) one of its records is not a record.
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
        case _:
            return SourceAnswer()


def source_records(
    partition: str,
    body: bytes,
    lengths: bytes,
    batch: closed_pb2.ClosedSourceBatch,
    offsets: bytes = b"",
) -> SourceRecords:
    """Return a batch whose records were taken out of it, and perhaps its offsets, a u64 column."""
    return SourceRecords(
        partition=partition,
        body=body,
        lengths=lengths,
        positions=batch.positions[:],
        offsets=read_u64(offsets or write_u64(batch.offsets)),
        oversize=batch.oversize[:],
    )


def _source_records(data: bytes, opened: bool) -> SourceRecords | None:
    """Return the batch of a `ReadResponse`; None if it has to be parsed as a whole."""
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
    """Return the `offsets` of the batch that begins at `at`, and the batch without them.

    Returns:
        A u64 column; an empty one, and the whole batch, if it has to be parsed.
    """
    place = native.loops.place_of(data, at, _OFFSETS_TAG)
    start, end = native.loops.field(data, place, _OFFSETS_TAG) if place >= 0 else (0, 0)
    offsets = native.loops.packed_numbers(data, start, end) if end else None
    return (offsets, data[at:place] + data[end:]) if offsets else (b"", data[at:])


def batch_place(data: bytes) -> tuple[int, int] | None:
    """Return where the batch of a `ReadResponse` begins, and the records in it.

    Returns:
        None if it is something else, or no loop for this is compiled.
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
    """Return the records of a request to push, as a body and its lengths; none is opened."""
    message.ClearField("pipeline")  # the only field that stands before the records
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
    """Return the records, which are the lowest field of `message`, as a body and its lengths."""
    lengths = field_lengths(records)
    body = message.SerializeToString()[: sum(lengths)]
    if opened:
        check_body(body)
    return body, write_u32(lengths)


def field_lengths(records: Sequence[bytes]) -> list[int]:
    """Return for each record how many bytes it takes in a body, its tag and length included."""
    return [
        n + 2 if n < 0x80 else n + 3 if n < 0x4000 else n + 4 if n < 0x200000 else n + 5
        for n in map(len, records)
    ]


def check_body(body: bytes) -> None:
    """Open every record of a body once.

    Raises:
        MalformedMessage: One is not a record, for instance because its type is not UTF-8.
    """
    try:
        closed_pb2.RecordRun.FromString(body)
    except DecodeError as error:
        raise MalformedMessage("a record in the message cannot be parsed as a Record") from error


def record_field(record: bytes) -> bytes:
    """Return one serialized record as an element of a body: tag, length, record."""
    return b"".join((_RECORD_TAG, varint(len(record)), record))


def encode_call(call: record_pb2.Call) -> bytes:
    """Return `call` as the first field of a request; it may serve many requests."""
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
    """Return a `TransformRequest` or `SinkRequest`, which are the same on the wire, in parts.

    Args:
        call: From `encode_call`.
        bodies: Bodies of frames.
        lineage: 16 bytes per record, or empty.
        batch_id: Any number; the answer carries it.
        turns: Sinks: the frames' key hashes where their edge keeps an order.
        ended: Transactional sinks: see `SinkRequest`.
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
