"""Validates service responses and converts them to the engine's types.

Services are untrusted. A response that violates the contract is rejected as a whole (`GARBAGE`),
because no part of it is reliable. Its records are retried and eventually dead-lettered, with the
message from this module as the reason. Texts from services are truncated.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from conveyor_sdk.carrier import OFFSET_MAX, RECORD_BYTES_MAX, SourceRecords, TransformAnswer
from conveyor_sdk.carrier.frame import write_u64
from conveyor_sdk.positions.log_offsets import IDENTITY_BYTES_MAX
from conveyor_sdk.wire import record_pb2, sink_pb2, tables_pb2
from conveyor_sidecar.core.events import BadRow, Failure, FailureKind, Oversize
from conveyor_sidecar.errors import ProtocolError

if TYPE_CHECKING:
    from conveyor_sdk.wire.source_pb2 import LogProgress
    from conveyor_sdk.wire.source_pb2 import Oversize as WireOversize

_REASON_CHARACTERS_MAX = 1_024
_DETAIL_CHARACTERS_MAX = 8 * 1024
_NO_REASON = "the service gave no reason"
_POSITION_BYTES_MAX = 1_024
_RETRY_AFTER_MS_MAX = 3_600_000

FAILURE_KINDS = {
    record_pb2.FAILURE_KIND_UNSPECIFIED: FailureKind.RETRY,
    record_pb2.FAILURE_KIND_RETRY: FailureKind.RETRY,
    record_pb2.FAILURE_KIND_REJECT: FailureKind.REJECT,
    record_pb2.FAILURE_KIND_BUSY: FailureKind.BUSY,
    record_pb2.FAILURE_KIND_NOT_BEGUN: FailureKind.NOT_BEGUN,
    record_pb2.FAILURE_KIND_ROWS: FailureKind.ROWS,
}


def transform_answer(answer: TransformAnswer, count: int) -> tuple[Failure, ...]:
    """Validate a transform's response to `count` inputs and return its failures.

    Raises:
        ProtocolError: The response violates the contract.
    """
    outputs = len(answer.lengths) // 4
    parents = answer.parents
    if len(parents) != outputs:
        raise ProtocolError(f"the response has {outputs} records but {len(parents)} parents")
    if outputs and parents != range(count) and max(parents) >= count:
        raise ProtocolError(
            f"an output refers to input {max(parents)}, but the call had {count} inputs"
        )
    if answer.routes and len(answer.routes) != outputs:
        raise ProtocolError(f"the response has {outputs} records but {len(answer.routes)} routes")
    failures = record_failures(answer.failures, count)
    both = {failure.index for failure in failures}.intersection(parents) if failures else None
    if both:
        raise ProtocolError(f"input {min(both)} has both an output and a failure")
    return failures


def sink_answer(data: bytes, count: int) -> tuple[Failure, ...]:
    """Validate a sink's response to `count` records and return its failures.

    Raises:
        ProtocolError: The response violates the contract.
    """
    try:
        answer = sink_pb2.SinkResponse.FromString(data)
    except DecodeError as error:
        raise ProtocolError("the response is not a valid SinkResponse") from error
    return record_failures(answer.failures, count)


def record_failures(failures: Iterable[record_pb2.Failure], count: int) -> tuple[Failure, ...]:
    """Convert per-record failures, keeping the first for each record.

    Raises:
        ProtocolError: A failure refers to a record that the call did not have, or has an invalid
            row.
    """
    found: dict[int, Failure] = {}
    for failure in failures:
        index = failure.index
        if index >= count:
            raise ProtocolError(
                f"a failure refers to record {index}, but the call had {count} records"
            )
        rows = [_bad_row(row) for row in failure.rows] if failure.rows else ()
        found.setdefault(
            index,
            Failure(
                index=index,
                kind=FAILURE_KINDS.get(failure.kind, FailureKind.RETRY),
                reason=failure.reason[:_REASON_CHARACTERS_MAX]
                or (rows[0].reason if rows else _NO_REASON),
                detail=failure.detail[:_DETAIL_CHARACTERS_MAX],
                retry_after_ms=retry_after_ms(failure),
                shared=failure.shared,
                pauses_stage=failure.pauses_stage and failure.kind == record_pb2.FAILURE_KIND_BUSY,
                rows=rows,
            ),
        )
    return tuple(found.values())


def _bad_row(row: tables_pb2.RowFailure) -> BadRow:
    try:
        is_table = record_pb2.Record.FromString(row.record).HasField("table")
    except DecodeError as error:
        raise ProtocolError(f"rejected row {row.row} is not a valid Record") from error
    if is_table or not row.record:
        raise ProtocolError(f"rejected row {row.row} must be a record with that row's content")
    reason = row.reason[:_REASON_CHARACTERS_MAX] or _NO_REASON
    return BadRow(row.row, row.record, reason, row.detail[:_DETAIL_CHARACTERS_MAX])


def retry_after_ms(message: record_pb2.Failure) -> int:
    """Return the requested retry delay, capped at an hour, or 0 if there is none."""
    if not message.HasField("retry_after"):
        return 0
    return max(0, min(message.retry_after.ToMilliseconds(), _RETRY_AFTER_MS_MAX))


def source_position(batch: SourceRecords, *, stable: bool) -> bytes:
    """Return the position at which reading resumes after a batch and its tombstones.

    Args:
        batch: A non-empty batch.
        stable: Whether the source declares stable offsets.

    Raises:
        ProtocolError: The positions or offsets violate the contract.
    """
    count = len(batch.lengths) // 4
    oversize = batch.oversize
    if oversize and any(item.before > count for item in oversize):
        raise ProtocolError("a tombstone's index is beyond the end of its batch")
    if stable:
        return _next_offset(batch.offsets, oversize, count)
    if batch.offsets:
        raise ProtocolError("a batch has offsets, but the source does not declare stable_offsets")
    if len(batch.positions) != count:
        raise ProtocolError(f"the batch has {count} records but {len(batch.positions)} positions")
    sizes = {*map(len, batch.positions), *[len(item.position) for item in oversize]}
    for size in sizes:
        check_position_size(size)
    if oversize and oversize[-1].before == count:
        return oversize[-1].position
    return batch.positions[-1]


def check_progress(progress: LogProgress, *, stable: bool) -> None:
    """Raise `ProtocolError` unless the message suits the source's kind of positions."""
    identity, offset = progress.log_identity, progress.next_offset
    if not stable:
        if identity or offset:
            raise ProtocolError("it sent LogProgress, but does not declare stable_offsets")
        check_position_size(len(progress.position))
    elif progress.position:
        raise ProtocolError("LogProgress has a position, but stable_offsets need next_offset")
    elif len(identity) > IDENTITY_BYTES_MAX or offset > OFFSET_MAX + 1:
        raise ProtocolError(
            f"LogProgress has offset {offset} and an identity of {len(identity)} bytes; the"
            f" limits are {OFFSET_MAX + 1} and {IDENTITY_BYTES_MAX}"
        )


def check_position_size(size: int) -> None:
    """Raise `ProtocolError` unless an opaque position may have this many bytes."""
    if not 0 < size <= _POSITION_BYTES_MAX:
        raise ProtocolError(
            f"a position has {size} bytes; it must have between 1 and {_POSITION_BYTES_MAX}"
        )


def _next_offset(offsets: Sequence[int], oversize: Sequence[WireOversize], count: int) -> bytes:
    """Return the offset after the last record as 8 big-endian bytes."""
    if len(offsets) != count:
        raise ProtocolError(f"the batch has {count} records but {len(offsets)} offsets")
    last = max([*offsets[-1:], *[item.offset for item in oversize]]) if oversize else offsets[-1]
    if last > OFFSET_MAX:
        raise ProtocolError(f"a record has offset {last}; the maximum is {OFFSET_MAX}")
    return (last + 1).to_bytes(8, "big")


def offsets_column(batch: SourceRecords) -> bytes:
    """Return a batch's u64 offset column; empty without stable offsets."""
    return write_u64(batch.offsets) if batch.offsets else b""


def _kept_record(item: WireOversize) -> bytes:
    """Validate the record that a tombstone's dead letter keeps, if it has one."""
    record = item.record
    if not record:
        return b""
    if not item.reason or len(record) > RECORD_BYTES_MAX:
        raise ProtocolError(
            f"a tombstone with a record needs a reason, and the record may have {RECORD_BYTES_MAX} "
            f"bytes; this one has {len(record)}"
        )
    try:
        is_table = record_pb2.Record.FromString(record).HasField("table")
    except DecodeError as error:
        raise ProtocolError("a tombstone's record cannot be parsed as a Record") from error
    if is_table:
        raise ProtocolError("a tombstone's record must not be a table")
    return record


def tombstones(batch: SourceRecords, stable: bool) -> tuple[tuple[Oversize, ...], tuple[int, ...]]:
    """Return the records that the source could not send, and their offsets if stable."""
    if not batch.oversize:
        return (), ()
    named = tuple(
        Oversize(
            before=item.before,
            size=item.size,
            sha256=item.sha256[:32],
            reason=item.reason[:_REASON_CHARACTERS_MAX],
            detail=item.detail[:_DETAIL_CHARACTERS_MAX],
            record=_kept_record(item),
        )
        for item in batch.oversize
    )
    return named, tuple(item.offset for item in batch.oversize) if stable else ()
